//! The rotation of credentials, in virtual time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tsubame_client::{Credentials, CredentialsProvider, Fetching, Issued};

use crate::server::{Action, MockCluster};

/// Changes the password once, after 8 seconds.
struct Provider(AtomicBool);

impl CredentialsProvider for Provider {
    fn fetch(&self) -> Fetching<'_, Issued> {
        let is_first = self.0.swap(false, Ordering::Relaxed);
        let credentials = Credentials::password(if is_first { "old" } else { "new" });
        let valid_for = is_first.then_some(Duration::from_secs(10));
        Box::pin(async move { Ok(Issued { credentials, valid_for }) })
    }
}

#[tokio::test(start_paused = true)]
async fn credentials_that_change_during_a_handshake_are_sent() {
    let cluster = MockCluster::start(1).await;
    let start = Instant::now();
    let builder = cluster.builder().credentials_provider(Provider(true.into()));
    let client = builder.connect().await.unwrap();
    cluster.script(|call| match &*call.name {
        "HELLO" => Some(Action::Delay(Duration::from_millis(400))),
        "AUTH" if call.args[1] == "new" => Some(Action::Reply(b"+OK\r\n".into())),
        _ => None,
    });
    sleep_until(start + Duration::from_millis(7800)).await;
    client.ping().await.unwrap();
    client.ping().await.unwrap();
    assert_eq!(client.stats().reauthentications, 1);
}
