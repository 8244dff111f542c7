//! Guides: a [cookbook], [migrating from redis-rs or fred](migration), [cluster
//! operations](operations), [Sentinel](sentinel), [error handling](failures), [streams] and
//! [serde].

/// Example programs for common tasks. Their source is in `examples/`. To run one against a local
/// server, use a command such as `cargo run --example queue`.
pub mod cookbook {
    macro_rules! recipes {
        ($($(#[doc = $about:literal])+ $name:ident;)*) => {$(
            $(#[doc = $about])+
            ///
            #[doc = concat!(
                "```no_run\n", include_str!(concat!("../examples/", stringify!($name), ".rs")), "```"
            )]
            pub mod $name {}
        )*};
    }

    recipes! {
        /// Caching database reads with a TTL and invalidating them on writes.
        cache_aside;
        /// A fixed-window rate limiter that is shared by all instances of an application.
        rate_limiter;
        /// A leaderboard on a sorted set.
        leaderboard;
        /// A reliable job queue that loses no jobs when a worker crashes.
        queue;
        /// Notifying all instances of an application when a setting changes.
        pub_sub;
        /// An axum service with sessions, a cache, a queue worker and a lock.
        web_service;
    }
}

#[doc = include_str!("../docs/migration.md")]
pub mod migration {}

#[doc = include_str!("../docs/operations.md")]
pub mod operations {}

#[doc = include_str!("../docs/sentinel.md")]
pub mod sentinel {}

#[doc = include_str!("../docs/failures.md")]
pub mod failures {}

#[doc = include_str!("../docs/streams.md")]
pub mod streams {}

#[doc = include_str!("../docs/serde.md")]
pub mod serde {}
