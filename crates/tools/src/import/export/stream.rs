//! Exports a stream with its consumer groups.

use bytes::Bytes;
use tsubame_base::sys::unix_ms;
use tsubame_client::{FromReply, Value, streams};
use tsubame_storage::aof::commands::{PartWriter, References};
use tsubame_types::snapshot::SnapshotPart;
use tsubame_types::stream::{IdmpLimits, StreamId, StreamMetadata, StreamPart};

use super::{Exporter, Fields, Result, text};

struct Group {
    name: Bytes,
    last_id: StreamId,
    entries_read: Option<i64>,
    consumers: Vec<Bytes>,
    pending: Vec<Pending>,
}

struct Pending {
    id: StreamId,
    owner: Bytes,
    delivered_at_ms: u64,
    delivery_count: u64,
}

impl Exporter<'_> {
    pub(super) async fn stream(&mut self) -> Result<()> {
        let mut info: Fields = self.call("XINFO STREAM", &[]).await?;
        let mut metadata = StreamMetadata {
            last_id: id(info.take("last-generated-id")?),
            // Redis 6 has neither field.
            max_deleted_id: info
                .take::<Option<_>>("max-deleted-entry-id")?
                .map_or(StreamId::ZERO, id),
            entries_added: info.take::<Option<_>>("entries-added")?.unwrap_or(0),
            ..StreamMetadata::default()
        };
        // The groups come first, because they can refer to deleted entries.
        let (groups, mut references) = (self.read_groups().await?, References::default());
        references.add(&StreamPart::Metadata(metadata, 0));
        let pending = groups.iter().flat_map(|group| &group.pending);
        pending.for_each(|entry| references.add(&entry.part()));
        self.writer = PartWriter::for_stream(self.key, references);
        metadata.len = self.read_entries(metadata.last_id).await?;
        metadata.entries_added = metadata.entries_added.max(metadata.len);
        self.note(&[&metadata.last_id.to_text(), &text(metadata.entries_added)]);
        self.write_part(SnapshotPart::Stream(StreamPart::Metadata(metadata, groups.len())));
        for group in &groups {
            self.write_group(group)?;
        }
        self.read_producers(info)
    }

    /// Exports the entries up to `last_id`, and returns their number.
    async fn read_entries(&mut self, last_id: StreamId) -> Result<u64> {
        let (mut start, mut count) = (Some(StreamId::ZERO), 0);
        while let Some(first) = start.take().filter(|first| *first <= last_id) {
            let args = [&first.to_text()[..], &last_id.to_text(), b"COUNT", &self.page_len()];
            let entries: Vec<(streams::StreamId, Vec<Bytes>)> = self.call("XRANGE", &args).await?;
            for (entry_id, fields) in &entries {
                let (entry_id, id_text) = (id(*entry_id), id(*entry_id).to_text());
                let args: Vec<&[u8]> =
                    [&id_text[..]].into_iter().chain(fields.iter().map(|it| &it[..])).collect();
                self.note(&args);
                self.writer.start_stream_entry(entry_id);
                self.write("XADD", &args);
                start = entry_id.next().filter(|_| entries.len() as u64 == self.page_len);
            }
            count += entries.len() as u64;
            self.end_page()?;
        }
        Ok(count)
    }

    async fn read_groups(&self) -> Result<Vec<Group>> {
        let mut groups = Vec::new();
        for group in self.call::<Vec<Value>>("XINFO GROUPS", &[]).await? {
            let mut info = Fields::from_reply(group)?;
            let name: Bytes = info.take("name")?;
            let consumers = self.call::<Vec<Value>>("XINFO CONSUMERS", &[&name]).await?;
            let consumers = consumers.into_iter().map(|it| Fields::from_reply(it)?.take("name"));
            groups.push(Group {
                last_id: id(info.take("last-delivered-id")?),
                entries_read: info.take("entries-read")?,
                consumers: consumers.collect::<Result<_>>()?,
                pending: self.read_pending(&name).await?,
                name,
            });
        }
        Ok(groups)
    }

    async fn read_pending(&self, group: &[u8]) -> Result<Vec<Pending>> {
        const PAGE_LEN: usize = 1000;
        let (mut start, mut pending) = (Some(StreamId::ZERO), Vec::new());
        while let Some(first) = start.take() {
            let page: Vec<(streams::StreamId, Bytes, i64, u64)> =
                self.call("XPENDING", &[group, &first.to_text(), b"+", &text(PAGE_LEN)]).await?;
            start = page.get(PAGE_LEN - 1).and_then(|last| id(last.0).next());
            let now_ms = unix_ms();
            pending.extend(page.into_iter().map(|(entry_id, owner, idle_ms, delivery_count)| {
                // An entry that XNACK has released has no owner, and an idle time of -1.
                let at_ms = idle_ms.try_into().map_or(0, |idle_ms| now_ms.saturating_sub(idle_ms));
                Pending { id: id(entry_id), owner, delivered_at_ms: at_ms, delivery_count }
            }));
        }
        Ok(pending)
    }

    /// The digest omits the delivery times, because they are derived from idle times.
    fn write_group(&mut self, group: &Group) -> Result<()> {
        let Group { name, last_id, entries_read, .. } = group;
        self.note(&[b"group", name, &last_id.to_text(), &text(entries_read.unwrap_or(-1))]);
        let (last_id, entries_read, pending) = (*last_id, *entries_read, group.pending.len());
        let part = StreamPart::Group { name, last_id, entries_read, pending };
        self.write_part(SnapshotPart::Stream(part));
        for entry in &group.pending {
            self.note(&[name, &entry.id.to_text(), &entry.owner, &text(entry.delivery_count)]);
            self.write_part(SnapshotPart::Stream(entry.part()));
            if self.export.data_bytes - self.page_start > super::PAGE_BYTES {
                self.end_page()?;
            }
        }
        for consumer in &group.consumers {
            // The owner of released entries has an empty name too, and not every server lists it.
            if !consumer.is_empty() {
                self.note(&[b"consumer", name, consumer]);
            }
            let part = StreamPart::Consumer {
                name: consumer,
                seen_ms: 1,
                active_ms: None,
                pending: 0,
                released: 0,
                is_placeholder: false,
            };
            self.write_part(SnapshotPart::Stream(part));
        }
        Ok(())
    }

    fn read_producers(&mut self, mut info: Fields) -> Result<()> {
        let default = IdmpLimits::default();
        let limits = IdmpLimits {
            duration_s: info.take::<Option<_>>("idmp-duration")?.unwrap_or(default.duration_s),
            max_size: info.take::<Option<_>>("idmp-maxsize")?.unwrap_or(default.max_size),
        };
        if limits != default {
            let (duration, size) = (text(limits.duration_s), text(limits.max_size));
            let args = [b"IDMP-DURATION", &duration[..], b"IDMP-MAXSIZE", &size];
            self.note(&args);
            self.write("XCFGSET", &args);
        }
        if info.take::<Option<u64>>("iids-tracked")?.is_some_and(|count| count > 0) {
            self.export.loss = Some("only DUMP can read the idempotent IDs of its producers");
        }
        Ok(())
    }
}

impl Pending {
    fn part(&self) -> StreamPart<'_> {
        StreamPart::Pending(self.id, self.delivered_at_ms, self.delivery_count, &self.owner)
    }
}

fn id(id: streams::StreamId) -> StreamId {
    StreamId::new(id.ms, id.seq)
}
