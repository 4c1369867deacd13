//! Configures a client before it is created: its retries, time limits and credentials.

use std::{path::PathBuf, sync::Arc, time::Duration};

use http::uri::Scheme;

use crate::{
    client::Client,
    credentials::{Credentials, Given, TokenSource},
    error::Error,
    nodes::Nodes,
    transport::{OnUnreached, RetryPolicy, Transport},
};

/// Configures the retries, time limits and credentials of a [`Client`].
///
/// Credentials that are not set come from the environment: `ANNULUS_AUTHORITY`, and unless a token or a certificate is set,
/// `ANNULUS_TOKEN`, `ANNULUS_TOKEN_FILE` and `ANNULUS_CERTIFICATE`.
///
/// ```
/// # use std::time::Duration;
/// use annulus_client::Client;
/// let client = Client::builder().deadline(Duration::from_secs(5)).attempts(3).build(["127.0.0.1:8101"]);
/// assert!(client.is_ok());
/// ```
#[derive(Clone, Debug)]
pub struct Builder {
    policy: RetryPolicy,
    credentials: Given,
    on_unreached: Option<OnUnreached>,
}

impl Builder {
    pub(crate) fn new() -> Builder {
        let policy = RetryPolicy {
            deadline: Duration::from_secs(30),
            attempt: Duration::from_secs(5),
            attempts: 8,
            pause: (Duration::from_millis(50), Duration::from_secs(1)),
        };
        Builder {
            policy,
            credentials: Given::default(),
            on_unreached: None,
        }
    }

    /// Time limit for all attempts of a request together. [`Options::deadline`](crate::Options::deadline) overrides it. Default: 30 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.policy.deadline = deadline;
        self
    }

    /// Time limit for one attempt, including the time to connect. [`Options::timeout`](crate::Options::timeout) overrides it. Default: 5 s.
    #[must_use]
    pub fn attempt_limit(mut self, limit: Duration) -> Self {
        self.policy.attempt = limit;
        self
    }

    /// Maximum number of attempts for a request, at least 1. [`Options::attempts`](crate::Options::attempts) overrides it. Default: 8.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.policy.attempts = attempts.max(1);
        self
    }

    /// Pause before the next attempt after all nodes have failed. It doubles from `first` to `longest`. Default: 50 ms to 1 s.
    #[must_use]
    pub fn pause(mut self, first: Duration, longest: Duration) -> Self {
        self.policy.pause = (first, longest);
        self
    }

    /// Calls `report` after a change of a bucket or a link that some nodes have not confirmed, with the name of the request and those of the nodes.
    /// A node that runs but is cut off uses the old settings until it reaches the others. [`Client::delete_link`] returns these nodes instead.
    #[must_use]
    pub fn on_unreached(mut self, report: fn(&str, &[String])) -> Self {
        self.on_unreached = Some(report);
        self
    }

    /// The token of an account. It is sent only over TLS, and to this machine.
    #[must_use]
    pub fn token(mut self, token: &str) -> Self {
        self.credentials.token = Some(TokenSource::Text(token.to_owned()));
        self
    }

    /// A file with the token. It is read again when a node refuses the token.
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.credentials.token = Some(TokenSource::File(path.into()));
        self
    }

    /// Sends the token to all `http` URLs too. Use this only if nobody else can read the traffic, for example because a tunnel encrypts it.
    #[must_use]
    pub fn send_token_without_tls(mut self) -> Self {
        self.credentials.is_network_private = true;
        self
    }

    /// Trusts only nodes whose certificates the authorities in this file have signed, such as `ca.pem`. Of a folder, it reads
    /// `ca.crt`. Default: those in the [`certificate`](Self::certificate), or else those of the system or of `SSL_CERT_FILE`.
    #[must_use]
    pub fn authority(mut self, path: impl Into<PathBuf>) -> Self {
        self.credentials.authority = Some(path.into());
        self
    }

    /// A file with a key and its certificate in any order, such as `admin.pem`, or a folder with `tls.key`, `tls.crt` and `ca.crt`.
    #[must_use]
    pub fn certificate(mut self, path: impl Into<PathBuf>) -> Self {
        self.credentials.certificate = Some(path.into());
        self
    }

    /// Uses this token and the authority in this PEM text, and takes no credentials from the environment. For programs that talk to several
    /// clusters.
    #[must_use]
    pub fn only_credentials(mut self, token: Option<&str>, authority_pem: Option<&str>) -> Self {
        self.credentials = Given {
            token: token.map(|token| TokenSource::Text(token.to_owned())),
            authority_pem: authority_pem.map(str::to_owned),
            ignores_environment: true,
            ..Given::default()
        };
        self
    }

    /// Creates a client that spreads its requests over these nodes. A URL is `https://host:port`, `http://host:port` or `host:port`. The last
    /// means `https` if there is an authority or a certificate.
    ///
    /// # Errors
    /// If the list is empty, a URL is invalid, or a file with credentials cannot be used.
    pub fn build<T: AsRef<str>>(self, urls: impl IntoIterator<Item = T>) -> Result<Client, Error> {
        let invalid = |why| Error::invalid("client", why);
        let given = self.credentials.or_environment();
        let usual = if given.wants_tls() { Scheme::HTTPS } else { Scheme::HTTP };
        let nodes = Nodes::parse(urls, &usual).map_err(invalid)?;
        let credentials = if nodes.scheme() == Scheme::HTTPS {
            Credentials::load(given)
        } else {
            Credentials::load_token(given)
        };
        let credentials = Arc::new(credentials.map_err(Error::credentials)?);
        Ok(Client::over(Transport::new(
            nodes,
            self.policy,
            credentials,
            self.on_unreached,
        )))
    }

    /// Creates a client of one node of another client's cluster, at an address such as [`Member::http`](crate::Member::http). It has the
    /// scheme and the credentials of the other client.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn build_beside(self, other: &Client, address: &str) -> Result<Client, Error> {
        let Transport { nodes, credentials, .. } = &*other.transport;
        let scheme = nodes.scheme();
        let node =
            Nodes::parse([format!("{scheme}://{address}")], &scheme).map_err(|why| Error::invalid("client", why))?;
        Ok(Client::over(Transport::new(
            node,
            self.policy,
            Arc::clone(credentials),
            self.on_unreached,
        )))
    }
}
