//! Copies search indexes. Their definitions are derived from `FT.INFO` and `FT.SYNDUMP`.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use tsubame_base::CompactSort;
use tsubame_client::{FromReply, Value};
use tsubame_search::{Definition, Words};

use super::losses::Losses;
use super::unless_refused;
use crate::common::{Deployment, Error, Info, Node, POLL_INTERVAL, Report, Result};

/// The items of `index_definition`, and their options in `FT.CREATE`.
const INDEX_OPTIONS: [(&str, &str); 7] = [
    ("key_type", "ON"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("default_score", "SCORE"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
];

/// The items of a vector field, and their options.
const VECTOR_OPTIONS: [(&str, &str); 10] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("M", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
    ("graph_max_degree", "GRAPH_MAX_DEGREE"),
    ("construction_window_size", "CONSTRUCTION_WINDOW_SIZE"),
    ("compression", "COMPRESSION"),
    ("training_threshold", "TRAINING_THRESHOLD"),
    ("reduced_dim", "REDUCE"),
];

/// The items of a field that have no value, in the order that `FT.CREATE` needs.
const FIELD_FLAGS: [&str; 8] = [
    "CASESENSITIVE",
    "NOSTEM",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
    "SORTABLE",
    "UNF",
    "NOINDEX",
];

type Items = HashMap<String, Value>;

pub(super) struct Index {
    /// The words that follow the name in `FT.CREATE`.
    definition: Vec<Bytes>,
    /// A copy is permanent, because the queries on the source would not keep it alive.
    is_temporary: bool,
    /// The definition may differ from that of the source. Redis shows a line break in a name as `\n`
    /// or `\r`, and does not escape a backslash.
    is_ambiguous: bool,
    aliases: Vec<Bytes>,
    /// The groups of each word.
    synonyms: BTreeMap<Bytes, Vec<Bytes>>,
}

/// Returns the indexes that can be copied, by name.
async fn read(source: &Deployment, losses: &Losses<'_>) -> Result<BTreeMap<Bytes, Index>> {
    let (node, mut indexes) = (&source.primaries[0], BTreeMap::new());
    let Some(names) = list(node).await? else {
        let text = unless_refused(node.call::<String>("INFO", &["modules"]).await)?;
        match Info::parse(&text.unwrap_or_default()).number("search_number_of_indexes") {
            0 => {}
            count => losses.add(format!("{count} search index(es) need FT._LIST on the source"))?,
        }
        return Ok(indexes);
    };
    for name in names {
        let index =
            read_index(node, &name).await?.ok_or("the source does not show its definition".into());
        let checked = index.and_then(|index| {
            if index.is_ambiguous {
                return Err("FT.INFO shows \\n or \\r, which may stand for a line break".into());
            }
            let words = Vec::from_iter(index.definition.iter().map(|word| &word[..]));
            let checked = Definition::parse(Words(&words)).and_then(|it| it.check_patterns(0));
            checked.map_err(|error| error.to_string()).map(|()| index)
        });
        match checked {
            Ok(index) => {
                if index.is_temporary {
                    let name = name.escape_ascii();
                    losses
                        .add(format!("the TEMPORARY search index \"{name}\" becomes permanent"))?;
                }
                indexes.insert(name, index);
            }
            Err(cause) => {
                losses.add(format!(
                    "the search index \"{}\" cannot be copied: {cause}",
                    name.escape_ascii()
                ))?;
            }
        }
    }
    Ok(indexes)
}

/// Reports the indexes of the source. Returns a problem if the target has one of their names for
/// another definition, unless `replaces`.
pub(super) async fn check(
    report: &Report,
    (source, target): (&Deployment, Option<&Deployment>),
    replaces: bool,
    losses: &Losses<'_>,
) -> Result<Option<String>> {
    let indexes = read(source, losses).await?;
    if !indexes.is_empty() {
        report.say(&format!("Search indexes: {}", indexes.len()));
        report.warn(
            "FT.INFO does not show spelling dictionaries or EF_RUNTIME, and in Redis neither aliases \
             nor PHONETIC. Add them on the target if the application uses them. A TEMPORARY \
             index of Redis becomes permanent".to_owned(),
        );
        if source.primaries[0]
            .info("server")
            .await
            .is_ok_and(|it| it.text("tsubame_version").is_empty())
        {
            report.warn(
                "Only tsubame import copies the search indexes of this source. A replica of it does \
                 not synchronize, and its RDB and AOF files do not load, unless rdb-skip-module-aux \
                 yes leaves the indexes out. A rollback by replication does not carry them either".to_owned(),
            );
        }
    }
    let Some(node) = target.map(|it| &it.primaries[0]) else { return Ok(None) };
    for name in list(node).await?.unwrap_or_default() {
        let own = read_index(node, &name).await?;
        if let Some(wanted) = indexes.get(&name).filter(|_| !replaces)
            && own.is_none_or(|own| own.definition != wanted.definition)
        {
            return Ok(Some(conflict(&name)));
        }
    }
    Ok(None)
}

/// Returns a problem if a node that is to receive keys has a temporary index.
pub(super) async fn check_timers(node: &Node) -> Result<Option<String>> {
    for name in list(node).await?.unwrap_or_default() {
        if read_index(node, &name).await?.is_some_and(|index| index.is_temporary) {
            return Ok(Some(format!(
                "the target has the TEMPORARY search index \"{}\", which could delete the new keys. \
                 Drop it first",
                name.escape_ascii()
            )));
        }
    }
    Ok(None)
}

/// The indexes that an import has created or may replace, by name.
pub(super) type Copied = BTreeMap<Bytes, Index>;

/// Creates the indexes of the source on the target. Only with `replaces` do they overwrite indexes that
/// `earlier` lacks. Removes the indexes, aliases and synonyms of `earlier` that the source no longer has.
pub(super) async fn copy(
    source: &Deployment,
    target: &Deployment,
    earlier: Copied,
    replaces: bool,
    losses: &Losses<'_>,
) -> Result<Copied> {
    let (indexes, node) = (read(source, losses).await?, &target.primaries[0]);
    if indexes.is_empty() && earlier.is_empty() {
        return Ok(earlier);
    }
    let mut copied = remove_outdated((source, node), earlier, &indexes).await?;
    let existing = list(node).await?.unwrap_or_default();
    for (name, index) in &indexes {
        let own = if existing.contains(name) { read_index(node, name).await? } else { None };
        if own.as_ref().is_none_or(|own| own.definition != index.definition) {
            if !existing.contains(name) {
                create_index(node, name, index).await?;
            } else if replaces || copied.contains_key(name) {
                replace_index(node, name, index, &own.map(|it| it.aliases).unwrap_or_default())
                    .await?;
            } else {
                return Err(Error::Other(conflict(name)));
            }
        }
        for alias in &index.aliases {
            call::<()>(node, "FT.ALIASUPDATE", [alias, name]).await?;
        }
        let (mut groups, option) = (BTreeMap::<_, Vec<_>>::new(), &Bytes::from("SKIPINITIALSCAN"));
        for (word, group) in
            index.synonyms.iter().flat_map(|(word, all)| all.iter().map(move |it| (word, it)))
        {
            groups.entry(group).or_default().push(word);
        }
        for (group, words) in groups {
            call::<()>(node, "FT.SYNUPDATE", [name, group, option].into_iter().chain(words))
                .await?;
        }
    }
    for (name, index) in indexes {
        if replaces || copied.contains_key(&name) || !existing.contains(&name) {
            copied.insert(name, index);
        }
    }
    Ok(copied)
}

/// Removes from `node` what `earlier` has and the source no longer has. Returns the indexes that stay.
async fn remove_outdated(
    (source, node): (&Deployment, &Node),
    earlier: Copied,
    current: &Copied,
) -> Result<Copied> {
    let (existing, mut kept) = (list(node).await?.unwrap_or_default(), Copied::new());
    for (name, old) in earlier.into_iter().filter(|it| existing.contains(&it.0)) {
        if let Some(index) = current.get(&name) {
            remove_outdated_parts(node, &name, &old, index).await?;
        } else if list(&source.primaries[0]).await?.is_some_and(|it| !it.contains(&name)) {
            // Only the list proves a deletion, because `current` also lacks unreadable indexes.
            drop_index(node, &name).await?;
            continue;
        }
        kept.insert(name, old);
    }
    Ok(kept)
}

/// Removes the aliases and synonyms that `old` has and `new` lacks.
async fn remove_outdated_parts(node: &Node, name: &Bytes, old: &Index, new: &Index) -> Result<()> {
    let own = read_index(node, name).await?.map(|it| it.aliases).unwrap_or_default();
    let is_kept = |(word, groups): (&Bytes, &Vec<Bytes>)| {
        new.synonyms.get(word).is_some_and(|kept| groups.iter().all(|it| kept.contains(it)))
    };
    // No command removes a synonym.
    if !old.synonyms.iter().all(is_kept) {
        replace_index(node, name, new, &own).await?;
    }
    for alias in own.iter().filter(|it| old.aliases.contains(it) && !new.aliases.contains(it)) {
        call::<()>(node, "FT.ALIASDEL", [alias]).await?;
    }
    Ok(())
}

async fn replace_index(node: &Node, name: &Bytes, index: &Index, aliases: &[Bytes]) -> Result<()> {
    drop_index(node, name).await?;
    create_index(node, name, index).await?;
    for alias in aliases {
        call::<()>(node, "FT.ALIASADD", [alias, name]).await?;
    }
    Ok(())
}

fn conflict(name: &[u8]) -> String {
    let name = name.escape_ascii();
    format!("the target has another search index \"{name}\". Use --replace to overwrite it")
}

async fn create_index(node: &Node, name: &Bytes, index: &Index) -> Result<()> {
    call(node, "FT.CREATE", [name].into_iter().chain(&index.definition)).await
}

async fn drop_index(node: &Node, name: &Bytes) -> Result<()> {
    call(node, "FT.DROPINDEX", [name, &"_FORCEKEEPDOCS".into()]).await
}

/// Waits until no index of the target is scanning its keys.
pub(super) async fn wait_until_built(target: &Deployment) -> Result<()> {
    let node = &target.primaries[0];
    for name in list(node).await?.unwrap_or_default() {
        while let Ok(mut info) = call::<Items>(node, "FT.INFO", [&name]).await
            && words(info.remove("indexing")).iter().any(|it| it != "0")
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

pub(super) async fn call<'a, T: FromReply>(
    node: &Node,
    command: &str,
    args: impl IntoIterator<Item = &'a Bytes>,
) -> Result<T> {
    let request =
        args.into_iter().fold(node.client.cmd(command), |request, arg| request.arg(&arg[..]));
    request.as_().await.map_err(|error| node.error(command, error))
}

pub(super) async fn list(node: &Node) -> Result<Option<Vec<Bytes>>> {
    unless_refused(call(node, "FT._LIST", []).await)
}

/// Returns `None` if the server refuses a command.
async fn read_index(node: &Node, name: &Bytes) -> Result<Option<Index>> {
    let info = unless_refused(call::<Items>(node, "FT.INFO", [name]).await)?;
    let synonyms =
        unless_refused(call::<HashMap<Bytes, Vec<Bytes>>>(node, "FT.SYNDUMP", [name]).await)?;
    let Some((mut info, synonyms)) = info.zip(synonyms) else { return Ok(None) };
    let is_redis = !info.contains_key("aliases");
    let aliases = words(info.remove("aliases"));
    let is_temporary = info.contains_key("temporary");
    let unknown = || Error::Other(format!("the FT.INFO of {} has an unknown form", node.address));
    let definition = definition(info).ok_or_else(unknown)?;
    let has_escape = |word: &Bytes| word.windows(2).any(|it| matches!(it, br"\n" | br"\r"));
    let is_ambiguous = is_redis && definition.iter().any(has_escape);
    let synonyms = synonyms.into_iter().collect();
    Ok(Some(Index { definition, is_temporary, is_ambiguous, aliases, synonyms }))
}

fn definition(mut info: Items) -> Option<Vec<Bytes>> {
    let mut items = Items::from_reply(info.remove("index_definition")?).ok()?;
    let mut out = options(&mut items, &INDEX_OPTIONS);
    for (option, list) in
        [("PREFIX", items.remove("prefixes")), ("STOPWORDS", info.remove("stopwords_list"))]
    {
        if list.is_some() {
            out.extend([option.into()].into_iter().chain(counted(words(list))));
        }
    }
    out.extend(words(info.remove("index_options")));
    out.push("SCHEMA".into());
    for field in Vec::<Value>::from_reply(info.remove("attributes")?).ok()? {
        out.extend(field_definition(field)?);
    }
    Some(out)
}

fn field_definition(field: Value) -> Option<Vec<Bytes>> {
    // In RESP2, the flags stand between the pairs.
    let (mut items, mut flags, mut rest) =
        (Items::new(), Vec::new(), words(Some(field)).into_iter());
    while let Some(word) = rest.next() {
        match FIELD_FLAGS.iter().position(|flag| flag.as_bytes() == word) {
            Some(flag) => flags.push(flag),
            None if word == "flags" => {}
            None => {
                _ = items.insert(String::from_utf8_lossy(&word).into(), Value::Bulk(rest.next()?))
            }
        }
    }
    let mut take = |name| items.remove(name).and_then(|value| value.as_bytes().cloned());
    let mut out = vec![take("identifier")?, "AS".into(), take("attribute")?, take("type")?];
    out.extend(take("coord_system"));
    if let Some(algorithm) = take("algorithm") {
        out.extend([algorithm].into_iter().chain(counted(options(&mut items, &VECTOR_OPTIONS))));
    }
    out.extend(options(&mut items, &["WEIGHT", "PHONETIC", "SEPARATOR"].map(|name| (name, name))));
    flags.compact_sort();
    out.extend(flags.into_iter().map(|flag| FIELD_FLAGS[flag].into()));
    Some(out)
}

/// Returns the option and the value of each item that is present and not empty.
fn options(items: &mut Items, names: &[(&str, &'static str)]) -> Vec<Bytes> {
    let option = |(name, option): &(&str, &'static str)| {
        Some([(*option).into(), words(items.remove(*name)).pop().filter(|it| !it.is_empty())?])
    };
    names.iter().filter_map(option).flatten().collect()
}

fn counted(words: Vec<Bytes>) -> impl Iterator<Item = Bytes> {
    [words.len().to_string().into()].into_iter().chain(words)
}

/// Returns all strings and numbers of a reply.
fn words(value: Option<Value>) -> Vec<Bytes> {
    match value.unwrap_or(Value::Null) {
        Value::Array(items) | Value::Set(items) => {
            items.into_iter().map(Some).flat_map(words).collect()
        }
        Value::Map(pairs) => {
            pairs.into_iter().flat_map(|it| [it.0, it.1]).map(Some).flat_map(words).collect()
        }
        Value::Int(number) => vec![number.to_string().into()],
        Value::Double(number) => vec![number.to_string().into()],
        other => Vec::from_iter(other.as_bytes().cloned()),
    }
}
