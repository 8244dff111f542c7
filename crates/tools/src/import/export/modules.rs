//! Exports JSON documents, time series, Bloom and cuckoo filters, and vector sets.

use bytes::Bytes;
use futures_util::future::try_join_all;
use tsubame_json::{Document, INPUT_DEPTH_MAX};
use xxhash_rust::xxh3::Xxh3;

use super::{ExportError, Exporter, Fields, PAGE_BYTES, Result, text};

impl Exporter<'_> {
    pub(super) async fn json(&mut self) -> Result<()> {
        // Servers can differ in the notation of numbers and strings.
        let document =
            Document::parse(&self.call::<Bytes>("JSON.GET", &[]).await?, INPUT_DEPTH_MAX)
                .map_err(|error| ExportError::Refused(format!("JSON.SET would fail: {error}")))?;
        let text = document.root().to_text();
        self.note(&[&text]);
        self.write("JSON.SET", &[b"$", &text]);
        Ok(())
    }

    /// Omits the compaction rules.
    pub(super) async fn time_series(&mut self) -> Result<()> {
        let mut info: Fields = self.call("TS.INFO", &[]).await?;
        let mut field = |name, default: &'static str| -> Result<Bytes> {
            Ok(info.take::<Option<Bytes>>(name)?.unwrap_or(default.into()))
        };
        let (retention, encoding) =
            (field("retentionTime", "0")?, field("chunkType", "compressed")?);
        let (chunk_size, policy) =
            (field("chunkSize", "4096")?, field("duplicatePolicy", "block")?);
        let time_diff = field("ignoreMaxTimeDiff", "0")?;
        let value_diff = text(info.take::<Option<f64>>("ignoreMaxValDiff")?.unwrap_or(0.0));
        let labels: Vec<(Bytes, Bytes)> = info.take("labels")?;
        let mut options = vec![b"RETENTION", &retention[..], b"ENCODING", &encoding];
        options.extend([b"CHUNK_SIZE", &chunk_size[..], b"DUPLICATE_POLICY", b"BLOCK"]);
        self.note(&options);
        options.extend((!labels.is_empty()).then_some(&b"LABELS"[..]));
        for (name, value) in &labels {
            self.note(&[b"label", name, value]);
            options.extend([&name[..], value]);
        }
        self.write("TS.CREATE", &options);
        self.read_samples().await?;
        // These options come last, because they could drop samples.
        let options = [b"DUPLICATE_POLICY", &policy[..], b"IGNORE", &time_diff, &value_diff];
        self.note(&options);
        self.write("TS.ALTER", &options);
        Ok(())
    }

    async fn read_samples(&mut self) -> Result<()> {
        let mut start = Some(0);
        while let Some(first) = start {
            let samples: Vec<(i64, f64)> =
                self.call("TS.RANGE", &[&text(first), b"+", b"COUNT", &self.page_len()]).await?;
            // The `Debug` format is exact, and has an exponent for very large and small numbers.
            let texts: Vec<_> =
                samples.iter().map(|(time, value)| (text(time), format!("{value:?}"))).collect();
            let mut args = Vec::new();
            for (time, value) in &texts {
                self.note(&[time, value.as_bytes()]);
                args.extend([self.key, time, value.as_bytes()]);
            }
            if let [_, args @ ..] = &args[..] {
                self.write("TS.MADD", args);
            }
            let is_full = samples.len() as u64 == self.page_len;
            start = samples.last().filter(|_| is_full).and_then(|(time, _)| time.checked_add(1));
            self.end_page()?;
        }
        Ok(())
    }

    /// `prefix` is that of the commands: `BF` or `CF`.
    pub(super) async fn filter(&mut self, prefix: &str) -> Result<()> {
        let (dump, load) = (format!("{prefix}.SCANDUMP"), format!("{prefix}.LOADCHUNK"));
        // Servers can differ in the size of their chunks.
        let (mut position, mut hasher) = (0, Box::new(Xxh3::new()));
        while let (next @ 1.., Some(chunk)) =
            self.call::<(i64, Option<Bytes>)>(&dump, &[&text(position)]).await?
        {
            position = next;
            hasher.update(&chunk);
            self.export.data_bytes += chunk.len() as u64;
            // A chunk has up to 16 MB, and its position is that of its end. The first is a header.
            let piece_len = if position == 1 { chunk.len().max(1) } else { PAGE_BYTES as usize };
            let mut end = position - chunk.len() as i64;
            for piece in chunk.chunks(piece_len) {
                end += piece.len() as i64;
                self.write(&load, &[&text(end), piece]);
                self.end_page()?;
            }
        }
        self.note(&[&hasher.digest128().to_le_bytes()]);
        Ok(())
    }

    pub(super) async fn cuckoo_filter(&mut self) -> Result<()> {
        let mut info: Fields = self.call("CF.INFO", &[]).await?;
        let mut field = |name| info.take::<u64>(name);
        // The `CF.SCANDUMP` of Redis Stack returns nothing for a filter without items.
        if field("Number of items inserted")? > 0 {
            return self.filter("CF").await;
        }
        let bucket_size = field("Bucket size")?;
        let capacity = text(field("Number of buckets")?.saturating_mul(bucket_size));
        let (iterations, expansion) =
            (text(field("Max iterations")?), text(field("Expansion rate")?));
        if field("Number of filters")? > 1 {
            self.export.loss = Some("it is empty, and returns to its initial capacity");
        }
        let bucket_size = text(bucket_size);
        let mut args = vec![&capacity[..], b"BUCKETSIZE", &bucket_size];
        args.extend([b"MAXITERATIONS", &iterations[..], b"EXPANSION", &expansion]);
        self.note(&args);
        self.write("CF.RESERVE", &args);
        Ok(())
    }

    /// The digest omits the vectors, because `VADD` normalizes and quantizes them again.
    pub(super) async fn vector_set(&mut self) -> Result<()> {
        let mut info: Fields = self.call("VINFO", &[]).await?;
        if info.take::<Option<u64>>("projection-input-dim")?.is_some_and(|it| it > 0) {
            return Err(ExportError::Refused("only DUMP can read its projection".to_owned()));
        }
        self.export.loss = Some("without DUMP, its vectors are rounded and its graph is rebuilt");
        let quantization: &[u8] = match &info.take::<Bytes>("quant-type")?[..] {
            b"int8" => b"Q8",
            b"bin" => b"BIN",
            _ => b"NOQUANT",
        };
        let options = [quantization, b"M", &text(info.take::<u64>("hnsw-m")?)];
        self.note(&options);
        let mut start = b"-".to_vec();
        loop {
            let names =
                match self.call::<Vec<Bytes>>("VRANGE", &[&start, b"+", &self.page_len()]).await {
                    // Redis 8.0 and 8.2 lack this command.
                    Err(ExportError::Refused(_)) if start == b"-" => break,
                    names => names?,
                };
            let Some(last) = names.last() else { return Ok(()) };
            start = [b"(", &last[..]].concat();
            self.read_vectors(&names, &options).await?;
        }
        let names: Vec<Bytes> =
            self.call("VRANDMEMBER", &[&text(info.take::<u64>("size")?)]).await?;
        for page in names.chunks(super::PAGE_LENS.0 as usize) {
            self.read_vectors(page, &options).await?;
        }
        Ok(())
    }

    async fn read_vectors(&mut self, names: &[Bytes], options: &[&[u8]]) -> Result<()> {
        let read = async |name: &Bytes| {
            let args = [&name[..]];
            tokio::try_join!(self.call("VEMB", &args), self.call("VGETATTR", &args))
        };
        let elements: Vec<(Vec<f64>, Option<Bytes>)> = try_join_all(names.iter().map(read)).await?;
        // An element that has been removed has no vector.
        for (name, (vector, attributes)) in
            names.iter().zip(elements).filter(|it| !it.1.0.is_empty())
        {
            let vector: Vec<u8> = vector.iter().flat_map(|it| (*it as f32).to_le_bytes()).collect();
            let attributes = attributes.unwrap_or_default();
            self.note(&[name, &attributes]);
            self.export.data_bytes += vector.len() as u64;
            let element = [b"FP32", &vector[..], name, b"SETATTR", &attributes];
            self.write("VADD", &[&element, options].concat());
        }
        self.end_page()
    }
}
