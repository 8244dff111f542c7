//! Pub/Sub subscriptions: message streams whose channels can change, and that report gaps.
//!
//! Each subscription has dedicated connections, because messages arrive independently of requests.
//! Messages can be lost when such a connection fails or a slot moves. The stream then yields a gap
//! event before the next message.
//!
//! A background [`task`] resubscribes whenever the server ends the subscription to a channel, the
//! topology assigns it to another node, or its connection is lost or unresponsive.

mod channel;
mod handle;
mod link;
mod outbox;
mod subscription;
mod task;

pub use handle::SubscriptionHandle;
pub use subscription::{Event, Message, Subscription};
