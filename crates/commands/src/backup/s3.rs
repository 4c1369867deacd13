//! Configures the S3 client of `object_store` from the environment, and gives it this program's HTTP client.

use std::{
    error::Error,
    io,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use http_body_util::{BodyExt as _, Full};
use object_store::{
    ClientConfigKey, ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting},
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};

use crate::{
    outgoing::{self, Connections},
    when::millis,
};

/// How long the server may be silent, in milliseconds. A request that hangs is repeated before its point is late. After a timeout, and while
/// answers are slow, the limit grows.
const PATIENCE_MS: RangeInclusive<u64> = 2000..=32_000;
/// A request gets a second more for each so many bytes that it sends.
const SLOWEST_RATE: u64 = 128 << 10;
/// An answer that has begun may pause for so much longer.
const BODY_PAUSE: Duration = Duration::from_secs(10);
/// A failed request is repeated so often with growing pauses, but not after this time.
const RETRIES: (usize, Duration) = (6, Duration::from_secs(100));

pub(super) fn connect(bucket: &str) -> Result<AmazonS3, String> {
    let builder = AmazonS3Builder::from_env();
    let given = |setting| builder.get_config_value(&setting);
    let credentials: [&[Setting]; 5] = [
        &[Setting::AccessKeyId],
        &[Setting::WebIdentityTokenFile, Setting::RoleArn],
        &[Setting::ContainerCredentialsRelativeUri],
        &[
            Setting::ContainerCredentialsFullUri,
            Setting::ContainerAuthorizationTokenFile,
        ],
        &[Setting::MetadataEndpoint],
    ];
    // Otherwise the client would ask an address that nobody has named, and fail only after many timeouts.
    if !credentials
        .iter()
        .any(|needed| needed.iter().all(|setting| given(*setting).is_some()))
    {
        return Err("there are no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_METADATA_ENDPOINT for the role \
                    of an instance; a web identity needs its role, a container's full URI needs its token file, and profiles are not read"
            .to_owned());
    }
    let endpoint = given(Setting::S3Endpoint).or_else(|| given(Setting::Endpoint));
    let authorities = match endpoint.as_deref().map(|endpoint| endpoint.split_once("://")) {
        // Errors would show them.
        Some(Some((_, rest))) if rest.contains('@') => {
            return Err("AWS_ENDPOINT_URL must have no user or password".to_owned());
        }
        Some(Some(("http", _))) => outgoing::system_authorities().unwrap_or_else(|_| rustls::RootCertStore::empty()),
        None | Some(Some(("https", _))) => outgoing::system_authorities()?,
        Some(_) => return Err("AWS_ENDPOINT_URL must begin with https:// or http://".to_owned()),
    };
    let retry = RetryConfig {
        max_retries: RETRIES.0,
        retry_timeout: RETRIES.1,
        ..RetryConfig::default()
    };
    let mut builder = builder.with_bucket_name(bucket).with_retry(retry);
    // An endpoint with http:// is permission enough.
    if std::env::var_os("AWS_ALLOW_HTTP").is_none() {
        builder = builder.with_allow_http(true);
    }
    let transport = Transport {
        connections: outgoing::connections(authorities),
        patience_ms: Arc::new(AtomicU64::new(*PATIENCE_MS.start())),
        allows_http: false,
    };
    builder
        .with_http_connector(transport)
        .build()
        .map_err(|error| error.to_string())
}

#[derive(Clone, Debug)]
struct Transport {
    connections: Connections,
    patience_ms: Arc<AtomicU64>,
    allows_http: bool,
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allowed = options
            .get_config_value(&ClientConfigKey::AllowHttp)
            .unwrap_or_default();
        let allows_http = ["1", "true", "on", "yes", "y"]
            .iter()
            .any(|yes| allowed.eq_ignore_ascii_case(yes));
        Ok(HttpClient::new(Transport {
            allows_http,
            ..self.clone()
        }))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    /// Reads the whole answer, so that the client's retries cover its body too.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.allows_http && request.uri().scheme_str() != Some("https") {
            let why = io::Error::other("this request needs https://; see AWS_ALLOW_HTTP");
            return Err(HttpError::new(HttpErrorKind::InvalidRequest, why));
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let upload = Duration::from_secs(body.len() as u64 / SLOWEST_RATE);
        let (begun, request) = (Instant::now(), http::Request::from_parts(head, Full::new(body)));
        let response = self
            .within(upload, self.connections.request(request))
            .await?
            .map_err(|error| failed(&error))?;
        self.set_patience(4 * millis(begun.elapsed().saturating_sub(upload)));
        let ((head, mut body), mut content) = (response.into_parts(), Vec::new());
        while let Some(frame) = self.within(BODY_PAUSE, body.frame()).await? {
            content.extend_from_slice(&frame.map_err(|error| failed(&error))?.into_data().unwrap_or_default());
        }
        Ok(HttpResponse::from_parts(head, content.into()))
    }
}

impl Transport {
    async fn within<T>(&self, extra: Duration, work: impl Future<Output = T>) -> Result<T, HttpError> {
        let patience_ms = self.patience_ms.load(Ordering::Relaxed);
        let limit = Duration::from_millis(patience_ms) + extra;
        tokio::time::timeout(limit, work).await.map_err(|_| {
            self.set_patience(2 * patience_ms);
            failed(&io::Error::other(format!(
                "the server has not answered for {} seconds",
                limit.as_secs()
            )))
        })
    }

    fn set_patience(&self, millis: u64) {
        self.patience_ms.store(
            millis.clamp(*PATIENCE_MS.start(), *PATIENCE_MS.end()),
            Ordering::Relaxed,
        );
    }
}

/// Each request of a backup may be repeated, also a creation. Only the innermost error names the cause.
fn failed(error: &(dyn Error + 'static)) -> HttpError {
    let cause = std::iter::successors(Some(error), |error| (*error).source())
        .last()
        .unwrap_or(error);
    HttpError::new(HttpErrorKind::Request, io::Error::other(cause.to_string()))
}
