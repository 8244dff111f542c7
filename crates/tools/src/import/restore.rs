//! Imports RDB files into an empty target, for `tsubame backup restore`. The files do not change, so
//! one pass is enough. Only the stream of a change feed is ever replaced, and only a cache can lose
//! a key.

use std::collections::BTreeMap;

use bytes::Bytes;
use tsubame_storage::feed::Action;
use tsubame_storage::keyspace::ValueRef;
use tsubame_storage::rdb;
use tsubame_storage::stats::human_bytes;

use super::feed_streams::{self, FeedStreams};
use super::losses::Losses;
use super::rdb_file::{Contents, ENCODER, RdbFile, Wanted, read_selected};
use super::source::SourceKey;
use super::survey::Survey;
use super::target::{self, ExistingKeys, Target, write_error};
use super::{functions, indexes, preflight};
use crate::common::{Deployment, Error, Report, Result, Session};

/// The bytes of a `RESTORE` request besides its key and payload.
const REQUEST_OVERHEAD_BYTES: u64 = 128;
const WARNINGS_MAX: usize = 1000;
const REMEDY: &str = "Add --allow-gaps to restore the keys anyway";

pub(crate) struct Restore {
    pub(crate) key_count: u64,
    pub(crate) contents: Contents,
    files: Vec<RdbFile>,
    target: Deployment,
    databases: BTreeMap<u32, Target>,
    /// The streams of the feeds of both sides.
    streams: FeedStreams,
}

impl Restore {
    /// Fails unless the target is empty and ready.
    pub(crate) async fn connect(session: &Session, address: &str) -> Result<Deployment> {
        let target = Deployment::connect(session.connector.clone(), address).await?;
        preflight::fail_with(preflight::check_ready(&target).await?)?;
        match FeedStreams::of(&target).await?.count_other_keys(&target).await? {
            0 => Ok(target),
            keys => Err(Error::Other(format!(
                "the target {address} is not empty: it has {keys} key(s). Restore into an empty \
                 server or cluster"
            ))),
        }
    }

    /// Fails if the target lacks a feed that was defined when the files were saved. They have only
    /// the name of its stream.
    pub(crate) async fn check_feeds(
        session: &Session,
        files: &[RdbFile],
        address: &str,
    ) -> Result<()> {
        let defined = FeedStreams::of(&Self::connect(session, address).await?).await?;
        let wanted = FeedStreams::of_files(files, |it| {
            matches!(it, Action::Declare(true) | Action::Add(_))
        })?;
        let missing = wanted.iter().filter(|(number, name)| !defined.contains(*number, name));
        preflight::fail_with(missing.map(|(number, name)| {
            format!(
                "{address} lacks the change feed \"{}\" of the backup in database {number}. Define \
                 it with change-feed, or use --force",
                name.escape_ascii()
            )
        }))
    }

    /// Decodes every key and checks the target, without changing it.
    pub(crate) async fn prepare(
        session: &Session,
        files: Vec<RdbFile>,
        address: &str,
        accepts_losses: bool,
    ) -> Result<Self> {
        let report = &session.report;
        let losses = Losses::new(report, accepts_losses, REMEDY);
        let (survey, contents) = Survey::read(&files[..], &losses, |_| {}).await?;
        let (target, mut databases) = (Self::connect(session, address).await?, BTreeMap::new());
        preflight::fail_with(survey.check_space(report, &target).await?)?;
        let defined = FeedStreams::of(&target).await?;
        let streams = FeedStreams::of_files(&files, |_| true)?.union(&defined);
        for number in &survey.databases | &streams.iter().map(|it| it.0).collect() {
            let mut database = match Target::connect(&target, number, true, ExistingKeys::Refuse)
                .await
            {
                Err(Error::NoDatabase { .. }) if !survey.databases.contains(&number) => continue,
                result => result?,
            };
            database.reports_expiries = defined.iter().any(|it| it.0 == number);
            databases.insert(number, database);
        }
        let key_count = survey.key_count();
        let mut this = Self { key_count, contents, files, target, databases, streams };
        this.check_requests().await?;
        this.find_losses(&losses).await?;
        preflight::fail_with(losses.end_preflight())?;
        let Contents { has_large_stream, has_temporary_index, .. } = this.contents;
        let warnings = [
            losses.summary(),
            preflight::check_clocks(&this.target.primaries, true).await?,
            has_large_stream.then(|| "the consumers of large streams get new idle times".into()),
            has_temporary_index.then(|| "TEMPORARY search indexes become permanent".into()),
        ];
        warnings.into_iter().flatten().for_each(|warning| report.warn(warning));
        Ok(this)
    }

    /// Writes the data, and reads each key back. Returns the number of keys that differ. They do
    /// not end the restore, because the backup may be the only copy of the other keys.
    pub(crate) async fn run(&self, report: &Report) -> Result<usize> {
        let evictions = target::count_evictions(&self.target).await?;
        // One payload cannot hold two versions of a library.
        for code in self.contents.libraries.chunks(1) {
            functions::write(&self.target, code, "REPLACE").await?;
        }
        for args in &self.contents.search_statements {
            let (node, name) = (&self.target.primaries[0], String::from_utf8_lossy(&args[0]));
            let args = Vec::from_iter(args[1..].iter().cloned().map(Bytes::from));
            match indexes::call::<()>(node, &name, &args).await {
                // A stored schema can have a regular expression that is refused in a new one.
                Err(error) if error.to_string().contains("Invalid JSONPath") => {
                    indexes::call::<()>(node, &format!("{}IFNX", name.replace('.', "._")), &args)
                        .await?;
                    report.warn(format!("{error}. The index has been restored nevertheless"));
                }
                result => result?,
            }
        }
        let (progress, mut count) = (report.progress("Restoring keys", self.key_count), 0);
        let write = async |number, keys: Vec<SourceKey>| {
            let changed = || Error::Other("a file changed during the restore".to_owned());
            progress.inc(keys.len() as u64);
            let database = self.databases.get(&number).ok_or_else(changed)?;
            let mut problems = Vec::new();
            if keys.first().is_some_and(|key| self.streams.contains(number, &key.name)) {
                for stream in keys {
                    problems.extend(feed_streams::replace(database, stream).await?);
                }
            } else {
                problems = database.update(None, &keys, false).await?;
            }
            let room = WARNINGS_MAX.saturating_sub(count);
            count += problems.len();
            problems.into_iter().take(room).for_each(|problem| report.warn(problem));
            Ok(())
        };
        let result = self.copy_keys(report, write).await.map(|()| count);
        progress.finish();
        // A failover or an eviction is the cause of any other failure.
        target::check_no_loss(&self.target, evictions).await?;
        for database in self.databases.values() {
            database.report_evictions(report).await?;
        }
        result
    }

    /// Passes the streams of feeds to `write` before the other keys, whose entries must follow
    /// those of the backup.
    async fn copy_keys(
        &self,
        report: &Report,
        mut write: impl AsyncFnMut(u32, Vec<SourceKey>) -> Result<()>,
    ) -> Result<()> {
        let streams = self.streams.iter().filter_map(|it| Some((self.databases.get(&it.0)?, it)));
        if !self.streams.is_empty() {
            let wanted = |number, key: &[u8]| match self.streams.contains(number, key) {
                true => Wanted::Live,
                false => Wanted::Nothing,
            };
            read_selected(&self.files, &wanted, &mut write).await?;
        }
        for (database, stream) in streams.clone() {
            for file in &self.files {
                feed_streams::append_records(report, file, database, stream).await?;
            }
        }
        let wanted = |number, key: &[u8]| match self.databases.get(&number) {
            _ if self.streams.contains(number, key) => Wanted::Nothing,
            Some(database) if database.reports_expiries => Wanted::All,
            _ => Wanted::Live,
        };
        read_selected(&self.files, &wanted, write).await?;
        for (database, (_, name)) in streams {
            feed_streams::append_gap(report, database, name).await?;
        }
        Ok(())
    }

    /// Fails if the target, which may be Valkey, would refuse a command, a type or the largest key.
    async fn check_requests(&self) -> Result<()> {
        let Some(database) = self.databases.values().next() else { return Ok(()) };
        let (contents, primaries) = (&self.contents, &self.target.primaries);
        let (bytes, key) = (contents.largest.0 + REQUEST_OVERHEAD_BYTES, &contents.largest.1);
        for node in primaries {
            for setting in ["proto-max-bulk-len", "client-query-buffer-limit"] {
                // A managed service may not allow CONFIG.
                let limit = node.config(setting).await.ok().and_then(|it| it.parse().ok());
                if limit.is_some_and(|limit: u64| bytes > limit) {
                    return Err(Error::Other(format!(
                        "the key \"{}\" has {}. Raise {setting} on {}",
                        key.escape_ascii(),
                        human_bytes(bytes),
                        node.address
                    )));
                }
            }
        }
        for (command, key) in &contents.commands {
            // The user may not be allowed to ask.
            let list = primaries[0].client.cmd("COMMAND LIST").arg("FILTERBY").arg("PATTERN");
            let names = list.arg(&command.to_ascii_lowercase()[..]).as_::<Vec<String>>().await;
            if names.is_ok_and(|names| names.is_empty()) {
                let cause = format!("the target has no command {}", command.escape_ascii());
                return Err(write_error(key, &cause));
            }
        }
        // A backup may have only keys that are restored in pieces.
        let string = rdb::dump(&ENCODER, ValueRef::Int(0)).expect("every format has strings");
        for (name, payload) in contents.smallest.values().chain([&(key.clone(), string.into())]) {
            // The stream of a feed may exist already.
            let is_stream = self.streams.iter().any(|it| it.1 == name);
            let key = if is_stream { feed_streams::staging_key(name) } else { name.clone() };
            database.probe(&key, payload).await.map_err(|error| {
                let is_old = error.to_string().contains("payload version");
                let hint = if is_old { ". The target must be Tsubame or Valkey 9" } else { "" };
                write_error(name, &format!("{error}{hint}"))
            })?;
        }
        Ok(())
    }

    /// Records what the target cannot receive, and leaves it out.
    async fn find_losses(&mut self, losses: &Losses<'_>) -> Result<()> {
        let (node, contents) = (&self.target.primaries[0], &mut self.contents);
        if !node.config("rdb-skip-module-aux").await.is_ok_and(|it| it == "yes") {
            contents.unsupported_data().try_for_each(|loss| losses.add(loss))?;
        }
        if !contents.search_statements.is_empty() && indexes::list(node).await?.is_none() {
            losses.add("the target cannot have the search indexes".to_owned())?;
            contents.search_statements.clear();
        }
        if let Some(key) = contents.linked_key.as_ref().filter(|_| !self.target.owners.is_empty()) {
            losses.add(format!(
                "the time series \"{}\" has a compaction rule for a key in another slot, which has \
                 no effect in a cluster",
                key.escape_ascii()
            ))?;
        }
        Ok(())
    }
}
