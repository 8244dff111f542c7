//! Configures the S3 client from the `AWS_*` environment variables.
//!
//! `object_store` panics on some invalid settings, and a panic ends the server. This module
//! therefore checks the variables, the token file and the replies of the credential service before
//! `object_store` uses them.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper::header::{AUTHORIZATION, HeaderValue};
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, CredentialProvider, RetryConfig};

use crate::store::describe;

/// The size limit of a token or of the name of a role.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The size limit of an endpoint, and of a bucket name with its prefix. S3 allows no longer key.
const NAME_BYTES_MAX: usize = 1024;

/// Creates a client for `bucket` without contacting the storage.
pub(crate) fn open(bucket: &str, prefix: &str) -> Result<AmazonS3, String> {
    if !fits_host_name(bucket) || bucket.len() + prefix.len() > NAME_BYTES_MAX {
        return Err("the name of the bucket is invalid, or the prefix is too long".to_owned());
    }
    std::env::vars_os().try_for_each(|(name, value)| check_variable(&name, &value))?;
    let builder = builder(bucket);
    // This client only obtains the credentials. `CredentialService` reads the token file for it.
    let token_file = builder.get_config_value(&Key::ContainerAuthorizationTokenFile);
    let mut source = builder.clone();
    if token_file.is_some() {
        source = source.with_config(Key::ContainerAuthorizationTokenFile, "/dev/null");
    }
    let source = source.with_http_connector(CredentialConnector { token_file }).build();
    let credentials = source.map_err(|error| describe(&error))?.credentials().clone();
    let identity_file = builder.get_config_value(&Key::WebIdentityTokenFile);
    let checked = CheckedCredentials { credentials, identity_file };
    let client = builder.with_credentials(Arc::new(checked)).build();
    client.map_err(|error| describe(&error))
}

/// Checks an environment variable.
fn check_variable(name: &OsStr, value: &OsStr) -> Result<(), String> {
    let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
    if !name.starts_with("AWS_") {
        return Ok(());
    }
    let uri = || value.parse::<hyper::Uri>().ok().filter(|_| value.len() <= NAME_BYTES_MAX);
    let is_url = || {
        let uri = uri().filter(|_| reqwest::Url::parse(&value).is_ok());
        uri.is_some_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
    };
    let is_path = || value.starts_with('/') && uri().is_some();
    let expected = match name.to_ascii_lowercase().parse() {
        Ok(
            Key::Endpoint
            | Key::S3Endpoint
            | Key::MetadataEndpoint
            | Key::StsEndpoint
            | Key::ContainerCredentialsFullUri,
        ) if !is_url() => "a URL that starts with https:// or http://",
        Ok(Key::Region | Key::DefaultRegion) if !fits_host_name(&value) => "the name of a region",
        Ok(Key::ContainerCredentialsRelativeUri) if !is_path() => "a path that starts with /",
        Ok(Key::Client(ClientConfigKey::DefaultContentType))
            if !is_ascii_line(value.as_bytes()) =>
        {
            "a media type"
        }
        Ok(Key::Client(_) | Key::ContainerAuthorizationTokenFile | Key::WebIdentityTokenFile)
        | Err(_) => return Ok(()),
        Ok(_) if !is_ascii_line(value.as_bytes()) => {
            "one line of ASCII characters without a final newline"
        }
        Ok(_) => return Ok(()),
    };
    Err(format!("{name} must be {expected}"))
}

fn builder(bucket: &str) -> AmazonS3Builder {
    // This fails only if the provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let is_http = [Key::Endpoint, Key::S3Endpoint]
        .iter()
        .any(|key| builder.get_config_value(key).is_some_and(|it| it.starts_with("http://")));
    // The default of ten retries in three minutes would delay the report of an outage.
    let retry_timeout = Duration::from_secs(30);
    let retry = RetryConfig { max_retries: 3, retry_timeout, ..RetryConfig::default() };
    builder.with_allow_http(is_http).with_retry(retry)
}

/// Returns `true` if `name` is valid at the start of a host name.
fn fits_host_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        && reqwest::Url::parse(&format!("https://{name}.example")).is_ok()
}

fn is_ascii_line(text: &[u8]) -> bool {
    text.iter().all(|it| *it == b' ' || it.is_ascii_graphic())
}

/// Rejects credentials that cannot be sent in a header.
#[derive(Debug)]
struct CheckedCredentials {
    credentials: AwsCredentialProvider,
    /// The file with the web identity token, which becomes a part of a URL.
    identity_file: Option<String>,
}

#[async_trait]
impl CredentialProvider for CheckedCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let identity = self.identity_file.as_ref().and_then(|path| std::fs::metadata(path).ok());
        if identity.is_some_and(|file| file.len() > TOKEN_BYTES_MAX as u64) {
            let source = "the file with the web identity token is too large".into();
            return Err(object_store::Error::Generic { store: "S3", source });
        }
        let credential = self.credentials.get_credential().await?;
        let token = credential.token.as_deref().unwrap_or_default();
        if is_ascii_line(credential.key_id.as_bytes()) && is_ascii_line(token.as_bytes()) {
            return Ok(credential);
        }
        let source = "the credentials contain an invalid character".into();
        Err(object_store::Error::Generic { store: "S3", source })
    }
}

#[derive(Debug)]
struct CredentialConnector {
    token_file: Option<String>,
}

impl HttpConnector for CredentialConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(CredentialService { client, token_file: self.token_file.clone() }))
    }
}

/// Sends the requests for temporary credentials.
#[derive(Debug)]
struct CredentialService {
    client: HttpClient,
    token_file: Option<String>,
}

#[async_trait]
impl HttpService for CredentialService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let invalid = |cause: String| HttpError::new_boxed(HttpErrorKind::Decode, cause.into());
        if let Some(path) = &self.token_file
            && let Some(header) = request.headers_mut().get_mut(AUTHORIZATION)
        {
            *header = read_token(path)
                .map_err(|error| invalid(format!("cannot use the token file {path}: {error}")))?;
        }
        // These two replies of the instance metadata service become a header and a part of a URL.
        let is_allowed: fn(&u8) -> bool = match request.uri().path() {
            path if path.ends_with("/latest/api/token") => u8::is_ascii_graphic,
            path if path.ends_with("/iam/security-credentials/") => {
                |byte| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(byte)
            }
            _ => return self.client.execute(request).await,
        };
        let (head, body) = self.client.execute(request).await?.into_parts();
        let body = body.bytes().await?;
        if head.status.is_success()
            && (body.len() > TOKEN_BYTES_MAX || !body.iter().all(is_allowed))
        {
            return Err(invalid("the instance metadata service sent an invalid reply".to_owned()));
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Reads a token file. A final newline is ignored.
fn read_token(path: &str) -> io::Result<HeaderValue> {
    let mut token = Vec::new();
    std::fs::File::open(path)?.take(TOKEN_BYTES_MAX as u64 + 1).read_to_end(&mut token)?;
    if token.len() > TOKEN_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    HeaderValue::from_bytes(token.trim_ascii_end()).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_s3_does_not_allow_are_refused() {
        assert!(open("a~b", "").is_err() && open("bucket", &"a".repeat(1100)).is_err());
    }

    #[test]
    fn unusable_aws_variables_are_refused() {
        let is_valid =
            |name: &str, value: &str| check_variable(name.as_ref(), value.as_ref()).is_ok();
        assert!(is_valid("AWS_ENDPOINT_URL", "http://[::1]:9000/path"));
        assert!(is_valid("AWS_REGION", "eu-west-1") && is_valid("AWS_PAGER", "a\nb"));
        assert!(!is_valid("AWS_ENDPOINT_URL", "ftp://example.com"));
        assert!(!is_valid("AWS_ENDPOINT_URL_S3", "ftp://example.com"));
        assert!(!is_valid("AWS_METADATA_ENDPOINT", "ftp://example.com"));
        assert!(!is_valid("AWS_SECRET_ACCESS_KEY", "sécret"));
        assert!(!is_valid("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "?role"));
        assert!(!is_valid("AWS_DEFAULT_CONTENT_TYPE", "téxt") && !is_valid("AWS_REGION", "a~b"));
        assert!(!is_valid("AWS_DEFAULT_REGION", "eu~west"));
    }
}
