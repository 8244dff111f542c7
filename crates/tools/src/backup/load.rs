//! Writes the keys of local RDB files to the target. [`Target::check`] runs first and changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use tsubame_client::Client;
use tsubame_storage::stats::human_bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::rdb_file::{Entry, Key, RdbFile};
use crate::common::{Deployment, Error, Result, Session};

/// A batch is sent when it reaches either limit.
const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 8 << 20;

/// The bytes of a `RESTORE` request besides its key and payload.
const REQUEST_OVERHEAD_BYTES: usize = 128;

/// What a set of RDB files contains.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) keys: u64,
    pub(super) expired: u64,
    databases: BTreeSet<u32>,
    /// The size of the largest request, and the name of its key.
    largest: (usize, Vec<u8>),
    /// The key with the shortest payload.
    smallest: Option<Key>,
    /// Without duplicates. Of two versions of a library, the one from the later file comes later.
    libraries: Vec<Vec<u8>>,
}

impl Contents {
    /// Reads and decodes all files.
    pub(super) async fn read(files: &[RdbFile]) -> Result<Self> {
        let mut contents = Self::default();
        // The parts of a backup have no slot in common, but files from the command line may.
        let may_overlap = files.len() > 1 && files[0].slots.is_none();
        let mut seen = HashSet::new();
        for file in files {
            let mut entries = file.entries()?;
            while let Some(entry) = entries.next()? {
                if let Entry::Key(Key { database, name, .. }) = &entry
                    && may_overlap
                    && !seen.insert(xxh3_128_with_seed(name, (*database).into()))
                {
                    return Err(Error::Other(format!(
                        "the key \"{}\" is in {} and in an earlier file. Pass one file per shard",
                        name.escape_ascii(),
                        file.name
                    )));
                }
                contents.add(entry);
                // This lets a signal end the command.
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(contents)
    }

    fn add(&mut self, entry: Entry) {
        match entry {
            Entry::Expired => self.expired += 1,
            Entry::Library(code) => {
                self.libraries.retain(|other| *other != code);
                self.libraries.push(code);
            }
            Entry::Key(key) => {
                self.keys += 1;
                self.databases.insert(key.database);
                let bytes = key.payload.len() + key.name.len() + REQUEST_OVERHEAD_BYTES;
                if bytes > self.largest.0 {
                    self.largest = (bytes, key.name.clone());
                }
                if self.smallest.as_ref().is_none_or(|it| key.payload.len() < it.payload.len()) {
                    self.smallest = Some(key);
                }
            }
        }
    }
}

/// The server or cluster to restore into.
pub(super) struct Target {
    deployment: Deployment,
    clients: BTreeMap<u32, Client>,
}

impl Target {
    /// Fails if the target has keys.
    pub(super) async fn connect(session: &Session, address: &str) -> Result<Self> {
        let deployment = Deployment::connect(session.connector.clone(), address).await?;
        for node in &deployment.primaries {
            if node.info("persistence").await?.number("loading") == 1 {
                return Err(Error::Other(format!("{} is still loading its data", node.address)));
            }
        }
        match deployment.key_count().await? {
            0 => Ok(Self { deployment, clients: BTreeMap::new() }),
            keys => Err(Error::Other(format!(
                "the target {address} is not empty: it has {keys} key(s). Restore into an empty \
                 server or cluster"
            ))),
        }
    }

    /// Fails if the target lacks a database, or would refuse `RESTORE` or the largest key.
    pub(super) async fn check(&mut self, contents: &Contents) -> Result<()> {
        let Deployment { connector, address, primaries, .. } = &self.deployment;
        for database in &contents.databases {
            self.clients.insert(*database, connector.connect_to_keys(address, *database).await?);
        }
        let (bytes, key) = &contents.largest;
        for node in primaries {
            for setting in ["proto-max-bulk-len", "client-query-buffer-limit"] {
                // A managed service may not allow CONFIG.
                let limit = node.config(setting).await.ok().and_then(|it| it.parse().ok());
                if limit.is_some_and(|limit: usize| *bytes > limit) {
                    return Err(Error::Other(format!(
                        "the key \"{}\" has {}. Raise {setting} on {}",
                        key.escape_ascii(),
                        human_bytes(*bytes as u64),
                        node.address
                    )));
                }
            }
        }
        // A key that has already expired is not created.
        let probe = contents.smallest.clone().map(|key| Key { expires_at_ms: Some(1), ..key });
        self.write(probe.as_slice()).await.map_err(|error| {
            let is_old = error.to_string().contains("payload version");
            let hint = if is_old { "The target must be Tsubame or Valkey 9. " } else { "" };
            Error::Other(format!("{error}. {hint}Nothing has changed"))
        })
    }

    pub(super) async fn load(
        &self,
        session: &Session,
        files: &[RdbFile],
        contents: &Contents,
    ) -> Result<()> {
        let evictions = self.evictions().await?;
        for (node, code) in self
            .deployment
            .primaries
            .iter()
            .flat_map(|node| contents.libraries.iter().map(move |code| (node, code)))
        {
            let request = node.client.cmd("FUNCTION LOAD").arg("REPLACE").arg(&code[..]);
            request.as_::<()>().await.map_err(|error| node.error("FUNCTION LOAD", error))?;
        }
        let progress = session.report.progress("Restoring keys", contents.keys);
        for file in files {
            let (mut entries, mut batch, mut bytes) = (file.entries()?, Vec::<Key>::new(), 0);
            while let Some(entry) = entries.next()? {
                let Entry::Key(key) = entry else { continue };
                let is_full = batch.len() >= BATCH_KEYS || bytes >= BATCH_BYTES;
                if is_full || batch.first().is_some_and(|first| first.database != key.database) {
                    self.write(&std::mem::take(&mut batch)).await?;
                    bytes = 0;
                }
                bytes += key.name.len() + key.payload.len();
                batch.push(key);
                progress.inc(1);
            }
            self.write(&batch).await?;
        }
        progress.finish();
        self.deployment.check_unchanged().await?;
        if self.evictions().await? != evictions {
            return Err(Error::Other("the target has evicted keys; raise its maxmemory".into()));
        }
        Ok(())
    }

    async fn evictions(&self) -> Result<u64> {
        self.deployment.sum("stats", |info| info.number("evicted_keys")).await
    }

    /// Writes keys of one database. A key that a client has written meanwhile is not replaced.
    async fn write(&self, keys: &[Key]) -> Result<()> {
        let Some(first) = keys.first() else { return Ok(()) };
        let client = self.clients.get(&first.database);
        let client = client.ok_or(Error::Other("a file changed during the restore".to_owned()))?;
        let mut batch = client.batch();
        for key in keys {
            let request = client.cmd("RESTORE").arg(&key.name[..]);
            let request = request.arg(key.expires_at_ms.unwrap_or(0)).arg(&key.payload[..]);
            _ = batch.push(request.arg("ABSTTL"));
        }
        for (key, result) in keys.iter().zip(batch.run().await.into_results()) {
            result.map_err(|error| {
                Error::Other(format!(
                    "cannot write the key \"{}\": {error}",
                    key.name.escape_ascii()
                ))
            })?;
        }
        Ok(())
    }
}
