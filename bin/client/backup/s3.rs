//! Configures the S3 client of `object_store` from the environment, and gives it this program's HTTP client.

use std::{error::Error, time::Duration};

use http_body_util::{BodyExt as _, Full};
use object_store::{
    ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting},
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};

use crate::outgoing::{self, Connections};

/// A request may take this long, and a second more for each [`SLOWEST_RATE`] that it sends. An answer may pause for so long.
const PATIENCE: Duration = Duration::from_secs(20);
/// In bytes per second.
const SLOWEST_RATE: u64 = 128 << 10;
/// Failed requests are repeated with growing pauses, but not after this time.
const RETRY_FOR: Duration = Duration::from_secs(15);

pub(super) fn connect(bucket: &str) -> Result<AmazonS3, String> {
    let builder = AmazonS3Builder::from_env();
    let given = |setting| builder.get_config_value(&setting);
    let credentials = [
        Setting::AccessKeyId,
        Setting::WebIdentityTokenFile,
        Setting::ContainerCredentialsRelativeUri,
        Setting::ContainerCredentialsFullUri,
        Setting::MetadataEndpoint,
    ];
    // Otherwise the client would ask an address that nobody has named, and fail only after many timeouts.
    if credentials.into_iter().all(|setting| given(setting).is_none()) {
        return Err("there are no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_METADATA_ENDPOINT for the role \
                    of an instance; profiles are not read"
            .to_owned());
    }
    let endpoint = given(Setting::S3Endpoint).or_else(|| given(Setting::Endpoint));
    let authorities = match endpoint.as_deref().map(|endpoint| endpoint.split_once("://")) {
        Some(Some(("http", _))) => outgoing::system_authorities().unwrap_or_else(|_| rustls::RootCertStore::empty()),
        None | Some(Some(("https", _))) => outgoing::system_authorities()?,
        Some(_) => return Err("AWS_ENDPOINT_URL must begin with https:// or http://".to_owned()),
    };
    let retry = RetryConfig {
        retry_timeout: RETRY_FOR,
        ..RetryConfig::default()
    };
    let builder = builder.with_bucket_name(bucket).with_retry(retry);
    let builder = builder.with_http_connector(Transport(outgoing::connections(authorities)));
    builder.build().map_err(|error| error.to_string())
}

#[derive(Clone, Debug)]
struct Transport(Connections);

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    /// Reads the whole answer, so that the client's retries cover its body too.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let limit = PATIENCE + Duration::from_secs(body.len() as u64 / SLOWEST_RATE);
        let response = within(limit, self.0.request(http::Request::from_parts(head, Full::new(body)))).await?;
        // Each request of a backup may be repeated, also a creation.
        let response = response.map_err(|error| failed(HttpErrorKind::Request, &error))?;
        let ((head, mut body), mut content) = (response.into_parts(), Vec::new());
        while let Some(frame) = within(PATIENCE, body.frame()).await? {
            let frame = frame.map_err(|error| failed(HttpErrorKind::Request, &error))?;
            content.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        Ok(HttpResponse::from_parts(head, content.into()))
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T, HttpError> {
    let silent = |_| std::io::Error::other(format!("the server has not answered for {} seconds", limit.as_secs()));
    let result = tokio::time::timeout(limit, work).await;
    result.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, silent(elapsed)))
}

/// Only the innermost error names the cause.
fn failed(kind: HttpErrorKind, error: &(dyn Error + 'static)) -> HttpError {
    let cause = std::iter::successors(Some(error), |error| (*error).source())
        .last()
        .unwrap_or(error);
    HttpError::new(kind, std::io::Error::other(cause.to_string()))
}
