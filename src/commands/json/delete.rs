//! Commands that remove values: JSON.DEL, JSON.FORGET and JSON.CLEAR.

use tsubame_base::protocol::Args;
use tsubame_json::{Budget, Editor, Location, Number, Value, outermost};
use tsubame_storage::keyspace::KeyEvent;

use super::WRITE;
use super::access::{NO_SUCH_KEY, PathArg, budgeted, read_for_write, store};
use super::divergence::deletion_skips_a_match;
use crate::commands::{CommandResult, CommandSpec, Cx};

static DEL: CommandSpec = CommandSpec {
    name: "json.del",
    summary: "Deletes the values at a path. Deletes the key if the path is the root.",
    run: budgeted!(del),
    ..WRITE
};

static FORGET: CommandSpec = CommandSpec {
    name: "json.forget",
    summary: "Deletes the values at a path. An alias of JSON.DEL.",
    run: budgeted!(del),
    ..WRITE
};

static CLEAR: CommandSpec = CommandSpec {
    name: "json.clear",
    summary: "Empties the arrays and objects at a path, and sets the numbers to 0.",
    since: "2.0.0",
    run: budgeted!(clear),
    ..WRITE
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&DEL, &FORGET, &CLEAR];

fn del(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let Some(document) = read_for_write(&mut cx.ks, &key, budget)? else {
        cx.reply.int(0);
        return Ok(());
    };
    let path = PathArg::at(args, 2).parse(budget)?;
    if path.is_root() {
        // The entry then holds the last reference, so the document can be freed lazily.
        drop(document);
        cx.ks.delete_with_event(&key, KeyEvent::JsonDel);
        cx.reply.int(1);
        return Ok(());
    }
    let mut locations = path.locate(document.root(), budget)?.locations(budget)?;
    // A filter can select a root that is a scalar. As in Redis, that does not delete the key.
    locations.retain(|location| !location.is_empty());
    locations.sort_unstable();
    // Redis keeps a value that is selected twice.
    budget.differs_from_redis |= locations.windows(2).any(|pair| pair[0] == pair[1]);
    outermost(&mut locations);
    budget.differs_from_redis |= deletion_skips_a_match(document.root(), &locations, budget)?;
    let mut editor = Editor::new(&document, budget);
    for adjacent in locations.chunk_by(is_followed_by).rev() {
        let (first, parent) = adjacent[0].split_last().expect("the location is not the root");
        editor.remove(parent, *first as usize..*first as usize + adjacent.len())?;
    }
    if let Some(changed) = editor.finish() {
        store(cx, &key, changed, KeyEvent::JsonDel);
    }
    cx.reply.len_int(locations.len());
    Ok(())
}

fn clear(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let key = cx.ks.key(args.at(1));
    let document = read_for_write(&mut cx.ks, &key, budget)?.ok_or(NO_SUCH_KEY)?;
    let matches = PathArg::at(args, 2).parse(budget)?.locate(document.root(), budget)?;
    let found = matches.values().zip(matches.locations(budget)?);
    let mut locations = found.filter(|(value, _)| has_content(*value)).map(|it| it.1).collect();
    outermost(&mut locations);
    let mut editor = Editor::new(&document, budget);
    for location in &locations {
        match editor.get(location)?.root().count() {
            0 => editor.set(location, &Number::Integer(0).into())?,
            count => editor.remove(location, 0..count)?,
        }
    }
    if let Some(changed) = editor.finish() {
        store(cx, &key, changed, KeyEvent::JsonClear);
    }
    cx.reply.len_int(locations.len());
    Ok(())
}

/// Returns `true` if `next` is the entry after `location` in the same array or object.
fn is_followed_by(location: &Location, next: &Location) -> bool {
    let pair = location.split_last().zip(next.split_last());
    pair.is_some_and(|((at, parent), (next_at, next_parent))| {
        parent == next_parent && at + 1 == *next_at
    })
}

/// Returns `true` for a number other than zero, and for an array or object that is not empty.
fn has_content(value: Value<'_>) -> bool {
    value.entry(0).is_some() || value.as_number().is_some_and(|number| number.to_f64() != 0.0)
}
