//! Commands that describe indexes: FT._LIST, FT.ALIASLIST, FT.INFO and FT.TAGVALS.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tsubame_base::protocol::{Args, DeferredLen, Reply};
use tsubame_search::{
    Algorithm, Definition, Failure, Field, FieldKind, KeyType, Name, Statistics, TagValues,
    VectorOptions, wire,
};

use super::aggregate::CURSORS_MAX;
use super::attempt::{self, Attempt, scanned_fraction};
use super::reply::write_double;
use super::shards::Role;
use super::{INDEX, READ, error};
use crate::commands::{Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Run};
use crate::server::search::{CatalogError, Index};

/// `FT.INFO` waits this long for a scan, so that a small index never appears incomplete.
const SCAN_WAIT: Duration = Duration::from_millis(100);

/// With more vectors outside the graphs, `FT.INFO` reports that the index is being built.
const UNLINKED_VECTORS_MAX: usize = 1000;

static LIST: CommandSpec = CommandSpec {
    name: "ft._list",
    summary: "Returns the names of all search indexes.",
    complexity: "O(N) where N is the number of indexes.",
    arity: Arity::Exactly(1),
    acl: READ.acl.union(Acl::ADMIN),
    run: Run::Manual(|cx, args| attempt::run(cx, args, list)),
    ..READ
};

static ALIASLIST: CommandSpec = CommandSpec {
    name: "ft.aliaslist",
    summary: "Returns the aliases of a search index.",
    since: "8.10.0",
    complexity: "O(N) where N is the number of all aliases.",
    arity: Arity::Exactly(2),
    args: &[INDEX],
    run: Run::Manual(|cx, args| attempt::run(cx, args, list_aliases)),
    ..READ
};

static INFO: CommandSpec = CommandSpec {
    name: "ft.info",
    summary: "Returns the definition and the statistics of a search index.",
    complexity: "O(N) where N is the number of distinct terms.",
    arity: Arity::Exactly(2),
    excluded_acl: Acl::READ,
    args: &[INDEX],
    tips: &["nondeterministic_output"],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run(cx, args, info)),
    ..READ
};

static TAGVALS: CommandSpec = CommandSpec {
    name: "ft.tagvals",
    summary: "Returns the distinct values of a tag field.",
    complexity: "O(N) where N is the number of distinct values.",
    arity: Arity::Exactly(3),
    args: &[INDEX, Arg::string("field")],
    waits_outside: Some(|server, _| server.is_cluster()),
    run: Run::Manual(|cx, args| attempt::run_query(cx, args, (tag_values, |_| None))),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&ALIASLIST, &INFO, &LIST, &TAGVALS];

fn list(attempt: &mut Attempt<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut indexes = attempt.indexes()?;
    indexes.retain(|index| attempt.check_prefixes(args, &index.definition().prefixes).is_ok());
    reply.set(indexes.len());
    indexes.iter().for_each(|index| write_name(reply, &index.name));
    Ok(())
}

fn list_aliases(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = attempt.find(args, args.at(1))?.filter(|index| *index.name == *args.at(1));
    let (index, catalog) = (index.ok_or(CatalogError::NoIndex)?, attempt.server.search.catalog());
    reply.set(catalog.aliases_of(&index).count());
    catalog.aliases_of(&index).for_each(|alias| reply.bulk(alias));
    Ok(())
}

pub(super) fn tag_values(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = attempt.find(args, args.at(1))?.ok_or_else(|| error("Unknown Index name"))?;
    let field = match index.definition().field(args.at(2)) {
        Some((position, Field { kind: FieldKind::Tag { .. }, .. })) => position,
        Some(_) => return Err(error("Not a tag field")),
        None => return Err(error("No such field")),
    };
    if let Some(tags) = attempt.execute((&index, args), &mut TagValues(field), reply)? {
        reply.set(tags.len());
        tags.iter().for_each(|tag| reply.bulk(tag));
    }
    Ok(())
}

/// What `FT.INFO` sums over the shards of a cluster.
#[derive(Serialize, Deserialize)]
pub(super) struct Status {
    sizes: Statistics,
    /// From 0 to 1.
    progress: f64,
    indexing_us: u64,
    /// See [`Failures::by_field`](crate::server::search::Failures::by_field).
    failures: Vec<(Option<usize>, (u64, Failure))>,
}

impl Status {
    fn of(attempt: &mut Attempt<'_>, index: &Index) -> Result<Self, CommandError> {
        let is_scanned =
            attempt.wait_for_scan(index, index.definition().fields.len(), SCAN_WAIT)?;
        let view = attempt.snapshot(index)?.view.clone();
        let sizes = attempt.own_documents(view)?.statistics();
        let progress = match sizes.unlinked_vectors {
            _ if !is_scanned => scanned_fraction(attempt.server, index).min(0.99),
            ..=UNLINKED_VECTORS_MAX => 1.0,
            unlinked => (1.0 - unlinked as f64 / sizes.documents.max(1) as f64).clamp(0.0, 0.99),
        };
        let failures = index.failures.lock().by_field.clone().into_iter().collect();
        Ok(Self {
            sizes,
            progress,
            indexing_us: index.indexing_us.load(Ordering::Relaxed),
            failures,
        })
    }

    fn add(mut self, other: Self) -> Self {
        self.sizes.add(&other.sizes);
        self.progress = self.progress.min(other.progress);
        self.indexing_us = self.indexing_us.saturating_add(other.indexing_us);
        self.failures.extend(other.failures);
        self
    }

    /// Returns the number of failures of a field or of all, and the last one of some shard.
    fn failures(&self, field: Option<usize>) -> Option<(u64, &Failure)> {
        let counts = self.failures.iter().filter(|it| it.0 == field).map(|(_, it)| (it.0, &it.1));
        counts.reduce(|sum, next| (sum.0.saturating_add(next.0), next.1))
    }
}

pub(super) fn info(
    attempt: &mut Attempt<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let index = attempt.find(args, args.at(1))?.ok_or(CatalogError::NoIndex)?;
    let definition = index.definition();
    let status = match attempt.role {
        Role::Alone => Status::of(attempt, &index)?,
        Role::Shard(_) => {
            return Status::of(attempt, &index)
                .map(|it| attempt.answer_survey(&index, wire::encode(&it), reply));
        }
        Role::Coordinator { .. } => {
            let parts = attempt.survey((&index, args))?;
            let all = parts.iter().map(|part| wire::decode(part)).collect::<Result<Vec<_>, _>>()?;
            all.into_iter()
                .reduce(Status::add)
                .ok_or(CommandError::ClusterDown("The cluster is down"))?
        }
    };

    let mut map = Map::start(reply);
    write_name(map.key("index_name"), &index.name);
    let options = map.key("index_options");
    options.array(definition.storage_options.len());
    definition.storage_options.iter().for_each(|option| options.simple(option));
    write_definition(map.key("index_definition"), &definition);
    let idle_max = definition.idle_max.filter(|_| !attempt.server.is_cluster());
    idle_max.iter().for_each(|max| map.integer("temporary", max.as_secs()));
    let attributes = map.key("attributes");
    attributes.array(definition.fields.len());
    definition.fields.iter().for_each(|field| write_field(attributes, field));
    write_sizes(&mut map, status.sizes);
    map.integer("hash_indexing_failures", status.failures(None).map_or(0, |it| it.0));
    map.double("total_indexing_time", status.indexing_us as f64 / 1000.0);
    map.integer("indexing", (status.progress < 1.0).into());
    map.double("percent_indexed", status.progress);
    map.integer("unlinked_vectors", status.sizes.unlinked_vectors as u64);
    write_usage(&mut map, &index);
    let (catalog, aliases) = (attempt.server.search.catalog(), map.key("aliases"));
    aliases.array(catalog.aliases_of(&index).count());
    catalog.aliases_of(&index).for_each(|alias| aliases.bulk(alias));
    if let Some(stop_words) = &definition.stop_words {
        let list = map.key("stopwords_list");
        list.array(stop_words.len());
        stop_words.iter().for_each(|word| list.bulk(word));
    }
    write_failures(map.key("Index Errors"), status.failures(None));
    let fields = map.key("field statistics");
    fields.array(definition.fields.len());
    for (position, field) in definition.fields.iter().enumerate() {
        let mut map = Map::start(fields);
        write_name(map.key("identifier"), &field.identifier);
        write_name(map.key("attribute"), &field.name);
        write_failures(map.key("Index Errors"), status.failures(Some(position)));
        map.finish();
    }
    map.finish();
    Ok(())
}

fn write_definition(reply: &mut Reply<'_>, definition: &Definition) {
    let mut map = Map::start(reply);
    map.key("key_type").simple(if definition.key_type == KeyType::Hash { "HASH" } else { "JSON" });
    let prefixes = map.key("prefixes");
    prefixes.array(definition.prefixes.len());
    definition.prefixes.iter().for_each(|prefix| write_name(prefixes, prefix));
    definition.filter.iter().for_each(|filter| write_name(map.key("filter"), filter.text()));
    if definition.language != tsubame_search::Language::ENGLISH {
        map.key("default_language").simple(definition.language.name());
    }
    map.optional("language_field", &definition.language_field);
    map.double("default_score", definition.score);
    map.optional("score_field", &definition.score_field);
    map.optional("payload_field", &definition.payload_field);
    map.finish();
}

/// In RESP2 the flags follow the pairs in one array. In RESP3 they are an item of the map.
fn write_field(reply: &mut Reply<'_>, field: &Field) {
    let mut map = Map::start(reply);
    write_name(map.key("identifier"), &field.identifier);
    write_name(map.key("attribute"), &field.name);
    map.key("type").simple(field.kind.name());
    match field.kind {
        FieldKind::Text { weight, is_phonetic, .. } => {
            map.double("WEIGHT", weight);
            if is_phonetic {
                map.key("PHONETIC").simple("dm:en");
            }
        }
        FieldKind::Shape { is_spherical } => {
            map.key("coord_system").simple(if is_spherical { "SPHERICAL" } else { "FLAT" });
        }
        FieldKind::Tag { separator, .. } => write_name(map.key("SEPARATOR"), separator.as_slice()),
        FieldKind::Vector(options) => {
            map.key("algorithm").simple(options.algorithm.name());
            map.key("data_type").simple(options.element_type_name());
            map.integer("dim", options.format.dimensions as u64);
            map.key("distance_metric").simple(options.metric_name());
            write_graph(&mut map, options);
        }
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    let flags = [
        ("CASESENSITIVE", matches!(field.kind, FieldKind::Tag { is_case_sensitive: true, .. })),
        ("SORTABLE", field.is_sortable),
        ("UNF", field.is_unnormalized),
        ("NOSTEM", matches!(field.kind, FieldKind::Text { is_stemmed: false, .. })),
        ("NOINDEX", !field.is_indexed),
        ("WITHSUFFIXTRIE", field.has_suffix_trie),
        ("INDEXEMPTY", field.indexes_empty),
        ("INDEXMISSING", field.indexes_missing),
    ];
    let flags: Vec<&str> = flags.iter().filter(|flag| flag.1).map(|flag| flag.0).collect();
    if map.reply.is_resp3() {
        map.key("flags").array(flags.len());
    }
    flags.iter().for_each(|flag| map.reply.simple(flag));
    match map.reply.is_resp3() {
        true => map.finish(),
        false => map.reply.end_array(map.len, 2 * map.pairs + flags.len()),
    }
}

fn write_graph(map: &mut Map<'_, '_>, VectorOptions { algorithm, graph, .. }: VectorOptions) {
    match algorithm {
        Algorithm::Flat => {}
        Algorithm::Hnsw => {
            map.integer("M", graph.m as u64);
            map.integer("ef_construction", graph.ef_construction as u64);
        }
        Algorithm::Vamana { compression, training_threshold, reduced_dimensions } => {
            map.integer("graph_max_degree", 2 * graph.m as u64);
            map.integer("construction_window_size", graph.ef_construction as u64);
            map.key("compression").simple(compression);
            if compression != "NO_COMPRESSION" {
                map.integer("training_threshold", training_threshold as u64);
            }
            if reduced_dimensions > 0 {
                map.integer("reduced_dim", reduced_dimensions as u64);
            }
        }
    }
}

fn write_sizes(map: &mut Map<'_, '_>, sizes: Statistics) {
    let megabytes = |bytes: usize| bytes as f64 / f64::from(1 << 20);
    let ratio = |a: u64, b: u64| if b == 0 { 0.0 } else { a as f64 / b as f64 };
    let inverted_bytes = sizes.text_bytes.saturating_add(sizes.tag_bytes);
    let listed = [inverted_bytes, sizes.vector_bytes, sizes.sort_key_bytes, sizes.key_bytes];
    map.integer("num_docs", sizes.documents);
    map.integer("max_doc_id", sizes.documents);
    map.integer("num_terms", sizes.terms);
    map.integer("num_records", sizes.records);
    map.double("inverted_sz_mb", megabytes(inverted_bytes));
    map.double("vector_index_sz_mb", megabytes(sizes.vector_bytes));
    map.integer("total_inverted_index_blocks", sizes.segments as u64);
    // The positions are part of the inverted index.
    map.double("offset_vectors_sz_mb", 0.0);
    map.double(
        "doc_table_size_mb",
        megabytes(listed.into_iter().fold(sizes.bytes, usize::saturating_sub)),
    );
    map.double("sortable_values_size_mb", megabytes(sizes.sort_key_bytes));
    map.double("key_table_size_mb", megabytes(sizes.key_bytes));
    map.double("total_index_memory_sz_mb", megabytes(sizes.bytes));
    map.double("records_per_doc_avg", ratio(sizes.records, sizes.documents));
    map.double("bytes_per_record_avg", ratio(inverted_bytes as u64, sizes.records));
    map.double("offsets_per_term_avg", 0.0);
    map.double("offset_bits_per_record_avg", 0.0);
}

fn write_usage(map: &mut Map<'_, '_>, index: &Index) {
    let failures = index.failures.lock().clone();
    let uses = index.uses.each_ref().map(|count| count.load(Ordering::Relaxed));
    map.integer("number_of_uses", uses.iter().sum());
    map.integer("cleaning", 0);
    map.integer("queries_timed_out", failures.timeouts);
    map.integer("queries_refused_while_indexing", failures.too_early);
    index.close_idle_cursors();
    let mut cursors = Map::start(map.key("cursor_stats"));
    cursors.integer("index_capacity", CURSORS_MAX as u64);
    cursors.integer("index_total", index.cursors.lock().len() as u64);
    cursors.finish();
    let mut dialects = Map::start(map.key("dialect_stats"));
    for (count, dialect) in uses.into_iter().zip(1..) {
        dialects.integer(&format!("dialect_{dialect}"), count.min(1));
    }
    dialects.finish();
}

fn write_failures(reply: &mut Reply<'_>, failures: Option<(u64, &Failure)>) {
    let mut map = Map::start(reply);
    map.integer("indexing failures", failures.map_or(0, |it| it.0));
    write_name(
        map.key("last indexing error"),
        failures.map_or("N/A", |it| &it.1.reason).as_bytes(),
    );
    map.key("last indexing error key").bulk(failures.map_or(b"N/A", |it| &it.1.key));
    map.finish();
}

/// Writes a simple string as Redis does, if that can hold the name.
fn write_name(reply: &mut Reply<'_>, name: &[u8]) {
    match str::from_utf8(name) {
        Ok(text) if !text.contains(['\r', '\n']) => reply.simple(text),
        _ => reply.bulk(name),
    }
}

/// A map whose length is counted as it is written.
struct Map<'r, 'a> {
    reply: &'r mut Reply<'a>,
    len: DeferredLen,
    pairs: usize,
}

impl<'r, 'a> Map<'r, 'a> {
    fn start(reply: &'r mut Reply<'a>) -> Self {
        Self { len: reply.defer_len(), reply, pairs: 0 }
    }

    /// Writes a key. The caller writes its value.
    fn key(&mut self, name: &str) -> &mut Reply<'a> {
        self.pairs += 1;
        self.reply.simple(name);
        self.reply
    }

    fn integer(&mut self, name: &str, value: u64) {
        self.key(name).int(value as i64);
    }

    fn double(&mut self, name: &str, value: f64) {
        write_double(self.key(name), value);
    }

    fn optional(&mut self, name: &str, value: &Option<Name>) {
        value.iter().for_each(|value| write_name(self.key(name), value));
    }

    fn finish(self) {
        self.reply.end_map(self.len, self.pairs);
    }
}
