//! Credentials, and their rotation while connections are open.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::error::{Error, Result};
use crate::lifecycle::Lifecycle;
use crate::request::Body;
use crate::table::known;

/// A username and password. The `Debug` output omits the password.
///
/// ```
/// let ada = tsubame_client::Credentials::new("ada", "secret");
/// assert!(!format!("{ada:?}").contains("secret"));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    username: Arc<str>,
    password: Arc<str>,
}

impl Credentials {
    /// Creates credentials for an ACL user.
    ///
    /// ```
    /// let ada = tsubame_client::Credentials::new("ada", "secret");
    /// ```
    pub fn new(username: &str, password: &str) -> Self {
        Self { username: username.into(), password: password.into() }
    }

    /// Creates credentials for the default user.
    ///
    /// ```
    /// use tsubame_client::Credentials;
    /// assert_eq!(Credentials::password("secret"), Credentials::new("default", "secret"));
    /// ```
    pub fn password(password: &str) -> Self {
        Self::new("default", password)
    }

    pub(crate) fn push_to(&self, body: &mut Body) {
        body.push(self.username.as_bytes());
        body.push(self.password.as_bytes());
    }

    pub(crate) fn auth_command(&self) -> Body {
        let mut body = Body::new(&known::AUTH);
        self.push_to(&mut body);
        body
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

/// The credentials that a [`CredentialsProvider`] returns, with their lifetime.
///
/// ```
/// use tsubame_client::{Credentials, Issued};
/// let valid_for = Some(std::time::Duration::from_secs(900));
/// let issued = Issued { credentials: Credentials::new("ada", "token"), valid_for };
/// ```
#[derive(Debug, Clone)]
pub struct Issued {
    /// The username and password.
    pub credentials: Credentials,
    /// How long the credentials are valid. The client fetches new ones after 80% of this time.
    /// `None` means that they never expire.
    pub valid_for: Option<Duration>,
}

/// The boxed future that a [`CredentialsProvider`], [`SeedSource`](crate::SeedSource) or
/// [`Resolver`](crate::Resolver) returns. Its error is a message.
pub type Fetching<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// A source of expiring credentials, such as a secrets manager, a cloud token service or a file.
///
/// The client fetches credentials before it connects, and again before they expire. It
/// reauthenticates its shared connections without closing them or affecting commands in progress.
///
/// ```
/// use std::time::Duration;
/// use tsubame_client::{Credentials, CredentialsProvider, Fetching, Issued};
///
/// struct Vault;
///
/// impl CredentialsProvider for Vault {
///     fn fetch(&self) -> Fetching<'_, Issued> {
///         Box::pin(async {
///             let credentials = Credentials::new("app", "vault-token");
///             Ok(Issued { credentials, valid_for: Some(Duration::from_secs(900)) })
///         })
///     }
/// }
/// ```
pub trait CredentialsProvider: Send + Sync + 'static {
    /// Fetches currently valid credentials.
    ///
    /// An error on the first call makes the connection attempt fail. After a later error, the
    /// client keeps the old credentials and retries in about a second.
    fn fetch(&self) -> Fetching<'_, Issued>;
}

/// The lifetime assumed for the old credentials after a failed renewal. The retry follows after 80%
/// of it.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The configured source of credentials.
#[derive(Clone, Default)]
pub(crate) enum CredentialsConfig {
    #[default]
    None,
    Fixed(Credentials),
    Provider(Arc<dyn CredentialsProvider>),
}

impl fmt::Debug for CredentialsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Fixed(_) => "Fixed",
            Self::Provider(_) => "Provider",
        })
    }
}

/// The credentials for new connections. All clones observe updates.
pub(crate) type CurrentCredentials = watch::Receiver<Option<Credentials>>;

/// Fetches the initial credentials, and renews them in the background for as long as a receiver
/// exists and the client runs.
pub(crate) async fn start(
    config: &CredentialsConfig,
    current: &watch::Sender<Option<Credentials>>,
    lifecycle: &Lifecycle,
) -> Result<()> {
    let provider = match config {
        CredentialsConfig::None => return Ok(()),
        CredentialsConfig::Fixed(fixed) => {
            current.send_replace(Some(fixed.clone()));
            return Ok(());
        }
        CredentialsConfig::Provider(provider) => provider.clone(),
    };
    let first = provider
        .fetch()
        .await
        .map_err(|reason| Error::Config(format!("failed to fetch credentials: {reason}")))?;
    current.send_replace(Some(first.credentials));
    lifecycle.spawn(renew(provider, current.clone(), first.valid_for));
    Ok(())
}

async fn renew(
    provider: Arc<dyn CredentialsProvider>,
    tx: watch::Sender<Option<Credentials>>,
    mut valid_for: Option<Duration>,
) {
    while let Some(valid) = valid_for {
        tokio::select! {
            () = tx.closed() => return,
            () = sleep(valid.mul_f64(0.8).max(Duration::from_millis(10))) => {}
        }
        match provider.fetch().await {
            Ok(issued) => {
                valid_for = issued.valid_for;
                tx.send_if_modified(|current| {
                    let new = Some(issued.credentials);
                    let changed = *current != new;
                    *current = new;
                    changed
                });
            }
            Err(reason) => {
                crate::observe::log::credentials_failed(&reason);
                valid_for = Some(RETRY_DELAY);
            }
        }
    }
    tx.closed().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Invariant I23: passwords never appear in `Debug` output, which could reach a log.
    #[test]
    fn passwords_are_never_shown() {
        let secret = Credentials::new("ada", "hunter2");
        let issued = Issued { credentials: secret.clone(), valid_for: None };
        let debug_output =
            format!("{secret:?} {issued:?} {:?}", CredentialsConfig::Fixed(secret.clone()));
        assert!(
            debug_output.contains("ada") && !debug_output.contains("hunter2"),
            "{debug_output}"
        );
    }

    struct CountingProvider(std::sync::atomic::AtomicU32);

    impl CredentialsProvider for CountingProvider {
        fn fetch(&self) -> Fetching<'_, Issued> {
            let n = self.0.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
            Box::pin(async move {
                if n == 2 {
                    return Err("provider unavailable".to_owned());
                }
                let credentials = Credentials::password(&n.to_string());
                Ok(Issued { credentials, valid_for: Some(Duration::from_secs(100)) })
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn credentials_are_renewed_before_expiry_and_failures_are_retried() {
        let provider: Arc<dyn CredentialsProvider> = Arc::new(CountingProvider(Default::default()));
        let lifecycle = Lifecycle::new();
        let (sender, current) = watch::channel(None);
        start(&CredentialsConfig::Provider(provider), &sender, &lifecycle).await.unwrap();
        let now = || current.borrow().clone();
        let nth = |n: u32| Some(Credentials::password(&n.to_string()));
        assert_eq!(now(), nth(0));
        sleep(Duration::from_secs(79)).await;
        assert_eq!(now(), nth(0));
        sleep(Duration::from_secs(2)).await;
        assert_eq!(now(), nth(1));
        // The third fetch fails after another 80 s, and the retry follows shortly.
        sleep(Duration::from_secs(82)).await;
        assert_eq!(now(), nth(3));
    }
}
