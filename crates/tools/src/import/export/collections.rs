//! Exports strings, lists, sets, sorted sets, hashes and arrays.

use bytes::Bytes;
use tsubame_client::FromReply;
use tsubame_types::list::NodeRef;
use tsubame_types::snapshot::SnapshotPart;

use super::{Exporter, Result, TtlAccess, text};

/// The length of the first piece of a string, and of the others.
const STRING_PIECE_BYTES: (u64, u64) = (64 << 10, 512 << 10);
const ARRAY_INDEX_MAX: u64 = u64::MAX - 1;

impl Exporter<'_> {
    pub(super) async fn string(&mut self) -> Result<()> {
        let (mut offset, mut len) = (0, STRING_PIECE_BYTES.0);
        loop {
            let piece: Bytes =
                self.call("GETRANGE", &[&text(offset), &text(offset + len - 1)]).await?;
            self.note(&[&offset.to_le_bytes(), &piece]);
            self.write(if offset == 0 { "SET" } else { "APPEND" }, &[&piece]);
            offset += piece.len() as u64;
            if (piece.len() as u64) < len {
                self.export.longest_string = offset;
                return Ok(());
            }
            self.end_page()?;
            len = STRING_PIECE_BYTES.1;
        }
    }

    pub(super) async fn list(&mut self) -> Result<()> {
        let mut index = 0;
        loop {
            let end = index + self.page_len;
            for element in
                self.call::<Vec<Bytes>>("LRANGE", &[&text(index), &text(end - 1)]).await?
            {
                self.note(&[&index.to_le_bytes(), &element]);
                self.write_part(SnapshotPart::ListNode(NodeRef::Plain(&element)));
                index += 1;
            }
            if index < end {
                return Ok(());
            }
            self.end_page()?;
        }
    }

    pub(super) async fn set(&mut self) -> Result<()> {
        let access = self.element_ttls.members;
        if access == TtlAccess::Denied {
            self.export.loss = Some("SPEXPIRETIME is denied, so its members lose any TTLs");
        }
        let mut cursor = Some(Bytes::from_static(b"0"));
        while let Some(members) = self.scan::<Vec<Bytes>>("SSCAN", &mut cursor).await? {
            let times =
                self.expiry_times(access, ["SPEXPIRETIME", "MEMBERS"], members.iter()).await?;
            for (member, time) in members.iter().zip(times).filter(|(_, time)| *time != -2) {
                let expires_at_ms = u64::try_from(time).ok();
                self.note_expiring(&[member], expires_at_ms);
                self.write_part(SnapshotPart::member(member, expires_at_ms));
            }
            self.end_page()?;
        }
        Ok(())
    }

    pub(super) async fn sorted_set(&mut self) -> Result<()> {
        let mut cursor = Some(Bytes::from_static(b"0"));
        while let Some(members) = self.scan::<Vec<(Bytes, f64)>>("ZSCAN", &mut cursor).await? {
            for (member, score) in members {
                // The addition turns -0 into 0, as a small sorted set does.
                self.note(&[&member, &(score + 0.0).to_le_bytes()]);
                self.write_part(SnapshotPart::ScoredMember(&member, score));
            }
            self.end_page()?;
        }
        Ok(())
    }

    pub(super) async fn hash(&mut self) -> Result<()> {
        let access = self.element_ttls.fields;
        if access == TtlAccess::Denied {
            self.export.loss = Some("HPEXPIRETIME is denied, so its fields lose any TTLs");
        }
        let mut cursor = Some(Bytes::from_static(b"0"));
        while let Some(fields) = self.scan::<Vec<(Bytes, Bytes)>>("HSCAN", &mut cursor).await? {
            let names = fields.iter().map(|(name, _)| name);
            let times = self.expiry_times(access, ["HPEXPIRETIME", "FIELDS"], names).await?;
            for ((name, value), time) in fields.iter().zip(times).filter(|(_, time)| *time != -2) {
                let expires_at_ms = u64::try_from(time).ok();
                self.note_expiring(&[name, value], expires_at_ms);
                self.write_part(SnapshotPart::Field { name, value, expires_at_ms });
            }
            self.end_page()?;
        }
        Ok(())
    }

    pub(super) async fn array(&mut self) -> Result<()> {
        let mut start = Some(0);
        while let Some(first) = start.filter(|first| *first <= ARRAY_INDEX_MAX) {
            let args = [&text(first)[..], &text(ARRAY_INDEX_MAX), b"LIMIT", &self.page_len()];
            let elements: Vec<(u64, Bytes)> = self.call("ARSCAN", &args).await?;
            for (index, element) in &elements {
                self.note(&[&index.to_le_bytes(), element]);
                self.write("ARSET", &[&text(index), element]);
            }
            let is_full = elements.len() as u64 == self.page_len;
            start = elements.last().filter(|_| is_full).and_then(|(index, _)| index.checked_add(1));
            self.end_page()?;
        }
        // The reply is null after an insertion at the last index.
        let next = text(self.call::<Option<u64>>("ARNEXT", &[]).await?.unwrap_or(u64::MAX));
        self.note(&[&next]);
        self.write("ARSEEK", &[&next]);
        Ok(())
    }

    /// Returns the expiry time of each element: -2 for one that is gone, and -1 for one without a
    /// TTL.
    async fn expiry_times(
        &self,
        access: TtlAccess,
        [command, keyword]: [&str; 2],
        names: impl ExactSizeIterator<Item = &Bytes>,
    ) -> Result<Vec<i64>> {
        if access != TtlAccess::Readable || names.len() == 0 {
            return Ok(vec![-1; names.len()]);
        }
        let count = text(names.len());
        let mut args = vec![keyword.as_bytes(), &count];
        args.extend(names.map(|name| &name[..]));
        self.call(command, &args).await
    }

    /// Returns the next page of a scan, or `None` after the last one.
    async fn scan<T: FromReply>(
        &self,
        command: &str,
        cursor: &mut Option<Bytes>,
    ) -> Result<Option<T>> {
        let Some(position) = cursor.take() else { return Ok(None) };
        let args = [&position[..], b"COUNT", &self.page_len()];
        let (next, page): (Bytes, T) = self.call(command, &args).await?;
        *cursor = Some(next).filter(|next| next != "0");
        Ok(Some(page))
    }
}
