//! A listener that speaks no protocol, and calls as little of the gateway as it can, still gets all its checks.

use std::{
    fs,
    num::NonZeroU64,
    path::PathBuf,
    rc::Rc,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};

use annulus_coordinator::{
    Access, AccountLimits, AccountName, AccountSettings, AccountView, Answer, Failure, May, Reply, Request, Right,
    Rights, Timeline,
};
use annulus_gateway::{Client, GateLimits, Gateway, Purpose, Refusal, Service, Shown, Transport};
use annulus_ring::{Bucket, NodeName};
use annulus_security::{AllowPlain, Audit, Authority, Holder, Security, Token};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use serde_json::Value;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::oneshot,
};
use tokio_rustls::TlsConnector;

/// Does whatever it is asked, and remembers that.
#[derive(Clone, Default)]
struct Node(Arc<Mutex<Vec<Request>>>);

impl Service for Node {
    fn call(&self, request: Request) -> oneshot::Receiver<Reply> {
        self.0.lock().expect("no panic").push(request);
        let (answer, answered) = oneshot::channel();
        let _ = answer.send(Ok(Answer::Dropped));
        answered
    }
}

struct NoProtocol;

impl Transport for NoProtocol {
    fn take_received(&self) -> u64 {
        0
    }
    fn take_sent(&self) -> u64 {
        0
    }
    fn request_id(&self) -> String {
        "id".to_owned()
    }
    fn cut_short(&self) {}
    fn on_request(&self) -> bool {
        false
    }
    fn on_steps(&self, _: Timeline) {}
    async fn wait_for(&self, reply: impl Future<Output = Reply>) -> Option<Reply> {
        Some(reply.await)
    }
}

/// A node with a certificate, an audit log, room for one request, and one account.
struct Guarded {
    node: Node,
    gateway: Arc<Gateway>,
    tls: TlsConnector,
    token: Token,
    audit: PathBuf,
    _folder: tempfile::TempDir,
}

impl Guarded {
    fn new(rights: Rights, limits: AccountLimits) -> Guarded {
        let folder = tempfile::tempdir().expect("a folder");
        let (certificate, audit) = (folder.path().join("n1.pem"), folder.path().join("audit"));
        let name = NodeName::parse("n1").expect("a name");
        let expires = SystemTime::now() + Duration::from_secs(3600);
        let authority = Authority::create(expires).expect("an authority");
        let issued = authority.issue(&Holder::Node(name.clone()), &["localhost".to_owned()], expires);
        fs::write(&certificate, issued.expect("a certificate")).expect("written");
        let security = Security::with_certificate(&certificate, &name, AllowPlain::default()).expect("valid");
        let security = Arc::new(security.with_audit(Audit::new("n1", Some(&audit)).expect("a file")));
        let (token, expires) = (Token::random(), None);
        let account = AccountView {
            name: AccountName::parse("shop").expect("a name"),
            settings: AccountSettings {
                rights,
                limits,
                expires,
            },
            etag: 1,
            is_expired: false,
        };
        security.publish(&Arc::new(Access {
            is_current: true,
            accounts: [(token.hash(), Arc::new(account))].into(),
            ..Access::default()
        }));
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes());
        roots.add(root.expect("PEM")).expect("a root");
        let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let node = Node::default();
        let gate = GateLimits {
            max_inflight_requests: 1,
            ..GateLimits::default()
        };
        Guarded {
            gateway: Gateway::new(node.clone(), security, gate),
            node,
            tls: Arc::new(tls).into(),
            token,
            audit,
            _folder: folder,
        }
    }

    /// A client with TLS that has shown no token yet.
    async fn connect(&self) -> Rc<Client<NoProtocol>> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let theirs = TcpStream::connect(listener.local_addr().expect("bound")).await;
        let (ours, from) = listener.accept().await.expect("a connection");
        let connected = self.gateway.gate.connect().expect("there is room");
        let client = Client::new(&self.gateway, connected, from, NoProtocol);
        let name = "localhost".try_into().expect("a name");
        let (opened, _) = tokio::join!(
            client.handshake(ours),
            self.tls.connect(name, theirs.expect("it listens"))
        );
        assert!(opened.is_some(), "{:?}", self.audited());
        client
    }

    async fn sign_in(&self) -> Rc<Client<NoProtocol>> {
        let client = self.connect().await;
        assert_eq!(client.begin(Shown::Token(self.token.hash()), String::new).await, Ok(()));
        client
    }

    fn asked(&self) -> Vec<Request> {
        self.node.0.lock().expect("no panic").clone()
    }

    fn audited(&self) -> Vec<Value> {
        let text = fs::read_to_string(&self.audit).expect("it exists");
        text.lines().map(|line| line.parse().expect("JSON")).collect()
    }
}

fn bucket(name: &str) -> Bucket {
    Bucket::parse(name).expect("a name")
}

fn administrator() -> Rights {
    Rights {
        is_admin: true,
        ..Rights::default()
    }
}

#[tokio::test]
async fn only_requests_within_the_rights_reach_the_node() {
    let right = Right {
        bucket: Some(bucket("carts")),
        prefix: Default::default(),
        may: May::Read,
    };
    let rights = Rights {
        keys: vec![right],
        ..Rights::default()
    };
    let guarded = Guarded::new(rights, AccountLimits::default());
    let allowed = Request::GetBucket(bucket("carts"));
    let stranger = guarded.connect().await.ask(allowed.clone()).await;
    assert!(matches!(stranger, Err(Failure::Unauthenticated { .. })));
    let client = guarded.sign_in().await;
    assert_eq!(client.ask(allowed.clone()).await, Ok(Answer::Dropped));
    for request in [
        Request::GetBucket(bucket("wages")),
        Request::DropBucket(bucket("carts")),
    ] {
        assert!(matches!(client.ask(request).await, Err(Failure::Forbidden { .. })));
    }
    assert_eq!(guarded.asked(), [allowed]);
    let lines = guarded.audited();
    assert!(lines.iter().all(|line| line["audit"] == "refused"));
    let accounts: Vec<_> = lines.iter().map(|line| line["account"].as_str()).collect();
    assert_eq!(accounts, [None, Some("shop"), Some("shop")]);
}

#[tokio::test]
async fn a_change_is_audited_although_the_listener_has_not_described_it() {
    let guarded = Guarded::new(administrator(), AccountLimits::default());
    let reply = guarded.sign_in().await.ask(Request::DropBucket(bucket("carts"))).await;
    assert_eq!(reply, Ok(Answer::Dropped));
    let [line] = &guarded.audited()[..] else {
        panic!("not one line");
    };
    let facts = ["audit", "account", "request", "outcome"].map(|name| line[name].as_str());
    assert_eq!(facts, ["change", "shop", "drop bucket", "done"].map(Some));
}

#[tokio::test]
async fn an_account_beyond_its_rate_is_refused_or_slowed_down() {
    let limits = AccountLimits {
        requests: NonZeroU64::new(2),
        ..AccountLimits::default()
    };
    let guarded = Guarded::new(administrator(), limits);
    let (client, began) = (guarded.sign_in().await, Instant::now());
    for _ in 0..3 {
        assert_eq!(client.ask(Request::Ring).await, Ok(Answer::Dropped));
    }
    assert!(began.elapsed() >= Duration::from_millis(500));
    let mut admitted = Vec::new();
    for _ in 0..3 {
        admitted.push(client.admit(String::new).await);
    }
    let is_limit = |admitted: &Result<(), Refusal>| matches!(admitted, Err(Refusal::AccountLimit { .. }));
    assert!(admitted.iter().any(is_limit));
}

#[tokio::test]
async fn a_request_counts_as_in_progress_although_the_listener_has_not_entered_it() {
    let guarded = Guarded::new(administrator(), AccountLimits::default());
    let (first, second) = (guarded.sign_in().await, guarded.sign_in().await);
    let entered = first.enter(Purpose::Data).expect("there is room");
    assert!(matches!(
        second.ask(Request::Ring).await,
        Err(Failure::Overloaded { .. })
    ));
    assert_eq!(first.ask(Request::Ring).await, Ok(Answer::Dropped));
    drop(entered);
    assert_eq!(second.ask(Request::Ring).await, Ok(Answer::Dropped));
}
