//! Sorted set commands. All keys of a multi-key command must be in the same slot.
//!
//! Written out by `tests/table.rs` from `data/typed.txt`; do not edit.

use bytes::Bytes;

use super::hashes::ScanKind;
use super::lists::CountKind;
use super::sets::SintercardKind;
use super::{blocking_commands, commands, options};
use crate::Command;

commands! {
    /// `ZADD`: Adds or updates members, given as pairs of score and member. Returns how many were added.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zadd("z", [(1.5, "a"), (2.0, "b")]).await?, 2);
    /// # Ok(()) });
    /// ```
    ZADD zadd<M>(key: key, scored: pairs<M>) -> u64;
    /// `ZADD`: Adds or updates members with options: `NX`, `XX`, `GT`, `LT` or `CH`.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zadd_with("z", ["XX", "CH"], (1, "a")).await?, 0);
    /// # Ok(()) });
    /// ```
    ZADD zadd_with<M, N>(key: key, options: args<M>, scored: pairs<N>) -> u64;
    /// `ZREM`: Removes members and returns how many existed.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zrem("z", "a").await?, 0);
    /// # Ok(()) });
    /// ```
    ZREM zrem<M>(key: key, members: args<M>) -> u64;
    /// `ZSCORE`: Returns the score of a member.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zscore("z", "a").await?, None);
    /// # Ok(()) });
    /// ```
    ZSCORE zscore(key: key, member: arg) -> Option<f64>;
    /// `ZMSCORE`: Returns the scores of the members, in order.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zmscore("z", "a").await?, [None]);
    /// # Ok(()) });
    /// ```
    ZMSCORE zmscore<M>(key: key, members: args<M>) -> Vec<Option<f64>>;
    /// `ZINCRBY`: Increments a member's score and returns the new score.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zincrby("z", 1.5, "a").await?, 1.5);
    /// # Ok(()) });
    /// ```
    ZINCRBY zincrby(key: key, by: arg, member: arg) -> f64;
    /// `ZCARD`: Returns the number of members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zcard("z").await?, 0);
    /// # Ok(()) });
    /// ```
    ZCARD zcard(key: key) -> u64;
    /// `ZCOUNT`: Returns the number of members with a score in a range.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zcount("z", "-inf", "(5").await?, 0);
    /// # Ok(()) });
    /// ```
    ZCOUNT zcount(key: key, min: arg, max: arg) -> u64;
    /// `ZLEXCOUNT`: Returns the number of members in a lexicographical range.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zlexcount("z", "-", "[c").await?, 0);
    /// # Ok(()) });
    /// ```
    ZLEXCOUNT zlexcount(key: key, min: arg, max: arg) -> u64;
    /// `ZRANGE`: Returns the members in a range of ranks, or of scores or names if an option selects that.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.zadd("z", [(1, "a"), (2, "b")]).await?;
    /// let best = client.zrange("z", 0, 0).rev().withscores().await?;
    /// assert_eq!(best[0].1, 2.0);
    /// # Ok(()) });
    /// ```
    ZRANGE zrange(key: key, start: arg, stop: arg) -> Vec<Bytes>, ZrangeKind;
    /// `ZRANGESTORE`: Stores a range in another sorted set and returns its size.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zrangestore("{z}2", "{z}1", 0, -1).await?, 0);
    /// # Ok(()) });
    /// ```
    ZRANGESTORE zrangestore(to: key, key: key, start: arg, stop: arg) -> u64, ZrangeKind;
    /// `ZREVRANGE`: Returns the members in a range of ranks, highest score first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrevrange("z", 0, -1).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZREVRANGE zrevrange(key: key, start: arg, stop: arg) -> Vec<Bytes>, ScoresKind;
    /// `ZRANGEBYSCORE`: Returns the members in a range of scores.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrangebyscore("z", 0, 10).limit(0, 5).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZRANGEBYSCORE zrangebyscore(key: key, min: arg, max: arg) -> Vec<Bytes>, LimitKind;
    /// `ZREVRANGEBYSCORE`: Returns the members in a range of scores, highest score first.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrevrangebyscore("z", 10, 0).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZREVRANGEBYSCORE zrevrangebyscore(key: key, max: arg, min: arg) -> Vec<Bytes>, LimitKind;
    /// `ZRANGEBYLEX`: Returns the members in a lexicographical range.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrangebylex("z", "-", "+").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZRANGEBYLEX zrangebylex(key: key, min: arg, max: arg) -> Vec<Bytes>, LexKind;
    /// `ZREVRANGEBYLEX`: Returns the members in a lexicographical range, in reverse order.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrevrangebylex("z", "+", "-").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZREVRANGEBYLEX zrevrangebylex(key: key, max: arg, min: arg) -> Vec<Bytes>, LexKind;
    /// `ZRANK`: Returns the zero-based rank of a member, counted from the lowest score.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zrank("z", "a").await?, None);
    /// # Ok(()) });
    /// ```
    ZRANK zrank(key: key, member: arg) -> Option<u64>, ZrankKind;
    /// `ZREVRANK`: Returns the zero-based rank of a member, counted from the highest score.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zrevrank("z", "a").await?, None);
    /// # Ok(()) });
    /// ```
    ZREVRANK zrevrank(key: key, member: arg) -> Option<u64>, ZrankKind;
    /// `ZPOPMIN`: Removes and returns the member with the lowest score.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zpopmin("z").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZPOPMIN zpopmin(key: key) -> Vec<(Bytes, f64)>;
    /// `ZPOPMAX`: Removes and returns the member with the highest score.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zpopmax("z").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZPOPMAX zpopmax(key: key) -> Vec<(Bytes, f64)>;
    /// `ZPOPMIN`: Removes and returns the members with the lowest scores.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zpopmin_count("z", 3).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZPOPMIN zpopmin_count(key: key, count: arg) -> Vec<(Bytes, f64)>;
    /// `ZPOPMAX`: Removes and returns the members with the highest scores.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zpopmax_count("z", 3).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZPOPMAX zpopmax_count(key: key, count: arg) -> Vec<(Bytes, f64)>;
    /// `ZMPOP`: Pops the lowest (`MIN`) or highest (`MAX`) members of the first non-empty sorted set. Returns its key and the members.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zmpop(["z"], "MIN").count(2).await?.is_none());
    /// # Ok(()) });
    /// ```
    ZMPOP zmpop<M>(keys: keys_n<M>, which: arg) -> Option<(Bytes, Vec<(Bytes, f64)>)>, CountKind;
    /// `ZREMRANGEBYRANK`: Removes the members in a range of ranks and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zremrangebyrank("z", 0, -1).await?, 0);
    /// # Ok(()) });
    /// ```
    ZREMRANGEBYRANK zremrangebyrank(key: key, start: arg, stop: arg) -> u64;
    /// `ZREMRANGEBYSCORE`: Removes the members in a range of scores and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zremrangebyscore("z", 0, 1).await?, 0);
    /// # Ok(()) });
    /// ```
    ZREMRANGEBYSCORE zremrangebyscore(key: key, min: arg, max: arg) -> u64;
    /// `ZREMRANGEBYLEX`: Removes the members in a lexicographical range and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zremrangebylex("z", "-", "+").await?, 0);
    /// # Ok(()) });
    /// ```
    ZREMRANGEBYLEX zremrangebylex(key: key, min: arg, max: arg) -> u64;
    /// `ZRANDMEMBER`: Returns a random member.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrandmember("z").await?.is_none());
    /// # Ok(()) });
    /// ```
    ZRANDMEMBER zrandmember(key: key) -> Option<Bytes>;
    /// `ZRANDMEMBER`: Returns random members, which are distinct if `count` is positive.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zrandmember_count("z", 2).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZRANDMEMBER zrandmember_count(key: key, count: arg) -> Vec<Bytes>, ScoresKind;
    /// `ZUNION`: Returns the union of the sorted sets.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zunion(["{z}1", "{z}2"]).withscores().await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZUNION zunion<M>(keys: keys_n<M>) -> Vec<Bytes>, ZcombineKind;
    /// `ZINTER`: Returns the intersection of the sorted sets.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zinter(["{z}1", "{z}2"]).aggregate("MAX").await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZINTER zinter<M>(keys: keys_n<M>) -> Vec<Bytes>, ZcombineKind;
    /// `ZDIFF`: Returns the members of the first sorted set that are in none of the others.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.zdiff(["{z}1", "{z}2"]).await?.is_empty());
    /// # Ok(()) });
    /// ```
    ZDIFF zdiff<M>(keys: keys_n<M>) -> Vec<Bytes>, ScoresKind;
    /// `ZINTERCARD`: Returns the size of the intersection of the sorted sets.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zintercard(["{z}1", "{z}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    ZINTERCARD zintercard<M>(keys: keys_n<M>) -> u64, SintercardKind;
    /// `ZUNIONSTORE`: Stores the union of the sorted sets and returns its size.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zunionstore("{z}3", ["{z}1", "{z}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    ZUNIONSTORE zunionstore<M>(to: key, keys: keys_n<M>) -> u64, ZcombineKind;
    /// `ZINTERSTORE`: Stores the intersection of the sorted sets and returns its size.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zinterstore("{z}3", ["{z}1", "{z}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    ZINTERSTORE zinterstore<M>(to: key, keys: keys_n<M>) -> u64, ZcombineKind;
    /// `ZDIFFSTORE`: Stores the members of the first sorted set that are in none of the others, and returns their number.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert_eq!(client.zdiffstore("{z}3", ["{z}1", "{z}2"]).await?, 0);
    /// # Ok(()) });
    /// ```
    ZDIFFSTORE zdiffstore<M>(to: key, keys: keys_n<M>) -> u64;
    /// `ZSCAN`: Returns the next cursor and a batch of members and scores. The cursor is 0 when the scan is complete.
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// let (next, page) = client.zscan("z", 0).await?;
    /// assert_eq!((next, page.len()), (0, 0));
    /// # Ok(()) });
    /// ```
    ZSCAN zscan(key: key, cursor: arg) -> (u64, Vec<(Bytes, f64)>), ScanKind;
}

blocking_commands! {
    /// `BZPOPMIN`: Pops the member with the lowest score from the first non-empty sorted set. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// client.zadd("z", (1, "a")).await?;
    /// let popped = client.blocking().bzpopmin(["z"], 1).await?;
    /// assert_eq!(popped.map(|(_, _, score)| score), Some(1.0));
    /// # Ok(()) });
    /// ```
    BZPOPMIN bzpopmin<M>(keys: keys<M>, seconds: decimal_seconds) -> Option<(Bytes, Bytes, f64)>;
    /// `BZPOPMAX`: Pops the member with the highest score from the first non-empty sorted set. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().bzpopmax(["z"], 0.01).await?.is_none());
    /// # Ok(()) });
    /// ```
    BZPOPMAX bzpopmax<M>(keys: keys<M>, seconds: decimal_seconds) -> Option<(Bytes, Bytes, f64)>;
    /// `BZMPOP`: Pops the lowest (`MIN`) or highest (`MAX`) member of the first non-empty sorted set. Blocks for up to `seconds` (0 for no timeout).
    ///
    /// ```
    /// # tsubame_client_testing::with_server(async |client| {
    /// assert!(client.blocking().bzmpop(0.01, ["z"], "MIN").await?.is_none());
    /// # Ok(()) });
    /// ```
    BZMPOP bzmpop<M>(seconds: decimal_seconds, keys: keys_n<M>, which: arg) -> Option<(Bytes, Vec<(Bytes, f64)>)>, CountKind;
}

options! {
    /// Options of ZRANGE and ZRANGESTORE.
    ZrangeKind;
    /// BYSCORE: Treats the bounds as scores.
    byscore() => "BYSCORE";
    /// BYLEX: Treats the bounds as a lexicographical range.
    bylex() => "BYLEX";
    /// REV: Reverses the order.
    rev() => "REV";
    /// LIMIT: Skips `offset` elements and returns at most `count`.
    limit(offset, count) => "LIMIT";
}

options! {
    /// Options of ZRANGEBYSCORE and ZREVRANGEBYSCORE.
    LimitKind;
    /// LIMIT: Skips `offset` elements and returns at most `count`.
    limit(offset, count) => "LIMIT";
}

options! {
    /// Options of ZUNION, ZINTER and their STORE variants.
    ZcombineKind;
    /// AGGREGATE: Combines scores with `SUM`, `MIN` or `MAX`.
    aggregate(how) => "AGGREGATE";
}

impl<T, E> Command<T, ZcombineKind, E> {
    /// WEIGHTS: Multiplies the scores of each sorted set by a factor.
    pub fn weights<M>(mut self, factors: impl crate::Args<M>) -> Self {
        self.request.arg("WEIGHTS");
        crate::Args::each(factors).for_each(|factor| self.request.arg(factor));
        self
    }
}

options! {
    /// Options of ZDIFF, ZRANDMEMBER and ZREVRANGE.
    ScoresKind;
}

/// Implements WITHSCORES for the commands that support it.
macro_rules! withscores {
    ($($kind:ident)*) => {$(
        impl<E> Command<Vec<Bytes>, $kind, E> {
            /// WITHSCORES: Also returns the scores.
            pub fn withscores(mut self) -> Command<Vec<(Bytes, f64)>, $kind, E> {
                self.request.arg("WITHSCORES");
                self.as_()
            }
        }
    )*};
}
withscores!(ZrangeKind ZcombineKind ScoresKind LimitKind);

options! {
    /// Options of ZRANGEBYLEX and ZREVRANGEBYLEX.
    LexKind;
    /// LIMIT: Skips `offset` elements and returns at most `count`.
    limit(offset, count) => "LIMIT";
}

options! {
    /// Options of ZRANK and ZREVRANK.
    ZrankKind;
}

impl<E> Command<Option<u64>, ZrankKind, E> {
    /// WITHSCORE: Also returns the score.
    pub fn withscore(mut self) -> Command<Option<(u64, f64)>, ZrankKind, E> {
        self.request.arg("WITHSCORE");
        self.as_()
    }
}
