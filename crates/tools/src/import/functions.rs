//! Copies function libraries.

use std::collections::HashMap;

use tsubame_client::{FromReply, Value};
use tsubame_scripting::functions::LibrarySource;
use tsubame_storage::rdb::{self, Encoder, Format};

use super::losses::Losses;
use super::unless_refused;
use crate::cluster::restore_functions;
use crate::common::{Deployment, Node, Result};

/// Returns the code of each library that can be copied, or `None` if the source does not show them.
pub(super) async fn read(source: &Deployment, losses: &Losses<'_>) -> Result<Option<Vec<Vec<u8>>>> {
    let mut libraries = Vec::new();
    // The primaries of a cluster do not share their libraries.
    for node in &source.primaries {
        let Some(codes) = read_node(node).await? else {
            let count = node.info("memory").await?.number("number_of_libraries");
            if count > 0 {
                losses
                    .add(format!("{count} function libraries need FUNCTION LIST on the source"))?;
            }
            return Ok(None);
        };
        for code in codes {
            let name = match LibrarySource::parse(&code) {
                Ok(library) => library.name,
                Err(error) => {
                    let line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                    let line = line.escape_ascii();
                    losses.add(format!("the function library \"{line}\" is invalid: {error}"))?;
                    continue;
                }
            };
            match libraries.iter().find(|(known, _)| *known == name) {
                None => libraries.push((name, code)),
                Some((_, known)) if *known == code => {}
                Some(_) => losses.add(format!("the shards differ in the library {name}"))?,
            }
        }
    }
    Ok(Some(libraries.into_iter().map(|(_, code)| code).collect()))
}

/// Returns the name of a library that the target has with other code than in `codes`.
pub(super) async fn find_conflict(
    target: &Deployment,
    codes: &[Vec<u8>],
) -> Result<Option<String>> {
    let name = |code: &Vec<u8>| LibrarySource::parse(code).ok().map(|library| library.name);
    for node in &target.primaries {
        let own = read_node(node).await?.unwrap_or_default();
        let mut others = own.iter().filter(|code| !codes.contains(code)).filter_map(name);
        if let Some(found) = others.find(|own| codes.iter().filter_map(name).any(|it| it == *own)) {
            return Ok(Some(found.to_string()));
        }
    }
    Ok(None)
}

/// Loads the libraries of the source. With `replaces`, the target loses its other libraries.
pub(super) async fn copy(
    source: &Deployment,
    target: &Deployment,
    replaces: bool,
    losses: &Losses<'_>,
) -> Result<()> {
    let Some(codes) = read(source, losses).await? else { return Ok(()) };
    // As for keys, a source that has restarted must not replace the target's copy.
    source.check_primaries().await?;
    write(target, &codes, if replaces { "FLUSH" } else { "REPLACE" }).await
}

/// Loads libraries on each primary, with a policy of `FUNCTION RESTORE`.
pub(super) async fn write(target: &Deployment, codes: &[Vec<u8>], policy: &str) -> Result<()> {
    let encoder = Encoder { format: Format::Redis10, compress: false };
    let payload = rdb::dump_functions(&encoder, codes.iter().map(Vec::as_slice));
    for node in &target.primaries {
        restore_functions(node, &payload, policy).await?;
    }
    Ok(())
}

async fn read_node(node: &Node) -> Result<Option<Vec<Vec<u8>>>> {
    let list = node.call::<Vec<Value>>("FUNCTION LIST", &["WITHCODE"]).await;
    if let Some(libraries) = unless_refused(list)? {
        let code = |library| {
            let code = HashMap::<String, Value>::from_reply(library)?.remove("library_code");
            Vec::<u8>::from_reply(code.unwrap_or(Value::Null))
        };
        let codes = libraries.into_iter().map(code).collect::<Result<_, _>>();
        return codes.map(Some).map_err(|error| node.error("FUNCTION LIST", error));
    }
    let payload = unless_refused(node.call::<Vec<u8>>("FUNCTION DUMP", &[]).await)?;
    Ok(payload.and_then(|it| rdb::restore_functions(&it, true).ok()?.map(Result::ok).collect()))
}
