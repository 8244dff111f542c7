//! What the JSON commands share: the work budget, access to keys, arguments and errors.

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_json::{
    BYTES_MAX, Budget, Document, Editor, Error, FloatType, INPUT_DEPTH_MAX, Kind, Location, Number,
    Path, Value,
};
use tsubame_storage::keyspace::{Change, Key, KeyEvent, KeyRef, Keyspace, Typed};

use super::divergence;
use super::value::Json;
use crate::commands::cost::{OFFLOAD_THRESHOLD, offload_if_expensive};
use crate::commands::{CommandError, CommandResult, Cx, Flags, Stop, int_arg};

pub(super) const NO_SUCH_KEY: CommandError =
    CommandError::conflict("ERR could not perform this operation on a key that doesn't exist");

/// The number of bytes of JSON that are parsed in one step.
const PARSED_BYTES_PER_STEP: usize = 16;

/// One result per match of a path, or `None` for a value of the wrong type.
pub(super) type Results<T> = SmallVec<[Option<T>; 2]>;

/// Returns the `Run` of a handler that takes a [`Budget`] as its last argument.
macro_rules! budgeted {
    ($handler:expr) => {
        crate::commands::Run::OnShard(|cx, args| super::access::run(cx, args, $handler))
    };
}
pub(super) use budgeted;

/// Runs a handler with a budget. The cost of a path is not known in advance, so the handler starts
/// on the worker with a small budget, and is offloaded if it exhausts that.
pub(super) fn run(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    handler: impl FnOnce(&mut Cx<'_>, &Args<'_>, &mut Budget) -> CommandResult,
) -> CommandResult {
    offload_if_expensive(0, cx.can_offload)?;
    let mut budget = if cx.is_replay() {
        // The cost depends on the layout in memory, and a logged command must not fail.
        Budget::for_replay()
    } else if cx.can_offload {
        Budget::with_steps(OFFLOAD_THRESHOLD)
    } else {
        Budget::proportional()
    };
    let reply_start = cx.reply.len();
    let mut result = handler(cx, args, &mut budget);
    if budget.differs_from_redis && result.is_ok() && cx.spec.flags.intersects(Flags::WRITE) {
        result = divergence::finish_write(cx, args.at(0));
    }
    result.map_err(|error| {
        cx.reply.truncate(reply_start);
        match error {
            CommandError::Stop(Stop::Offload) if !cx.can_offload => {
                CommandError::Err(Error::TooExpensive.to_string().into())
            }
            error => error,
        }
    })
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        match error {
            Error::TooExpensive => Stop::Offload.into(),
            Error::TooDeep | Error::TooLong | Error::NotFinite => {
                Self::text(error.to_string()).into_conflict()
            }
            error => Self::Err(error.to_string().into()),
        }
    }
}

/// Looks up a document for a command that only reads.
pub(super) fn read<'k>(
    ks: &'k mut Keyspace<'_>,
    name: &[u8],
    budget: &mut Budget,
) -> Result<Option<&'k Document>, CommandError> {
    let key = ks.key(name);
    document_of(ks.read_entry(&key), budget)
}

/// Returns a copy of a document, which the command may edit and pass to [`store`].
pub(super) fn read_for_write(
    ks: &mut Keyspace<'_>,
    key: &Key<'_>,
    budget: &mut Budget,
) -> Result<Option<Document>, CommandError> {
    Ok(document_of(ks.touch(key), budget)?.cloned())
}

/// Stores a document and reports the change. An existing key keeps its expiry time.
pub(super) fn store(cx: &mut Cx<'_>, key: &Key<'_>, document: Document, event: KeyEvent) {
    match cx.ks.write_no_touch::<Json>(key) {
        Ok(Some(json)) => json.document = document,
        Ok(None) | Err(_) => cx.ks.set_obj(key, Json::new(document).into_obj()),
    }
    cx.ks.record(key, Change::new(event, 1));
}

/// Calls `change` for each value of type `kind` that `path` selects in the key of argument 1, and
/// stores the result. Returns the results in the order of the matches.
pub(super) fn update_each<T>(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    (path, kind): (PathArg<'_>, Kind),
    budget: &mut Budget,
    mut change: impl FnMut(&mut Editor<'_>, &Location) -> Result<T, CommandError>,
) -> Result<Results<T>, CommandError> {
    let key = cx.ks.key(args.at(1));
    let document = read_for_write(&mut cx.ks, &key, budget)?.ok_or(NO_SUCH_KEY)?;
    let matches = path.parse(budget)?.locate(document.root(), budget)?;
    let locations = matches.locations(budget)?;
    let kinds = matches.values().map(Value::kind).enumerate();
    let mut order: SmallVec<[usize; 2]> = kinds.filter(|it| it.1 == kind).map(|it| it.0).collect();
    // A change can move the values inside its own, so those are changed first.
    order.sort_by(|a, b| locations[*b].cmp(&locations[*a]));
    // Redis changes the outer array first, which moves its elements unless it only appends.
    budget.differs_from_redis |= order.windows(2).any(|pair| {
        let (inner, outer) = (&locations[pair[0]], &locations[pair[1]]);
        inner.len() > outer.len() && inner.starts_with(outer) && cx.spec.name != "json.arrappend"
    });
    let mut results: Results<T> = locations.iter().map(|_| None).collect();
    let mut editor = Editor::new(&document, budget);
    for at in order {
        results[at] = Some(change(&mut editor, &locations[at])?);
    }
    if let Some(changed) = editor.finish() {
        store(cx, &key, changed, cx.spec.key_event());
    }
    Ok(results)
}

/// Replies to a write with all results, or with the last one for a legacy path. If that has none,
/// the reply is the error `missing`.
pub(super) fn reply_each<T>(
    cx: &mut Cx<'_>,
    path: PathArg<'_>,
    results: Results<T>,
    missing: impl FnOnce() -> CommandError,
    write: impl Fn(&mut Cx<'_>, T),
) -> CommandResult {
    if path.is_legacy() {
        write(cx, results.into_iter().flatten().last().ok_or_else(missing)?);
        return Ok(());
    }
    cx.reply.array(results.len());
    for result in results {
        match result {
            Some(result) => write(cx, result),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

/// Parses an argument that is JSON. Redis sends a syntax error without an error code.
pub(super) fn parse_json(text: &[u8], budget: &mut Budget) -> Result<Document, CommandError> {
    parse_json_rounding(text, None, budget)
}

/// Like [`parse_json`], with the precision of [`Document::parse_rounding`].
pub(super) fn parse_json_rounding(
    text: &[u8],
    float_type: Option<FloatType>,
    budget: &mut Budget,
) -> Result<Document, CommandError> {
    parse(text, float_type, budget).map_err(|error| match error {
        Error::Syntax(message) => CommandError::Raw(message),
        error => error.into(),
    })
}

/// Like [`parse_json`], for the commands whose syntax errors have the code `ERR`.
pub(super) fn parse_operand(text: &[u8], budget: &mut Budget) -> Result<Document, Error> {
    parse(text, None, budget)
}

fn parse(
    text: &[u8],
    float_type: Option<FloatType>,
    budget: &mut Budget,
) -> Result<Document, Error> {
    budget.extend_for(text.len());
    // Rounding formats each number several times.
    let bytes_per_step = if float_type.is_some() { 1 } else { PARSED_BYTES_PER_STEP };
    budget.charge(2 + text.len() / bytes_per_step)?;
    let document = Document::parse_rounding(text, INPUT_DEPTH_MAX, float_type)?;
    if document.text_len() > BYTES_MAX { Err(Error::TooLong) } else { Ok(document) }
}

/// Parses the integer argument `index`, which is `default` if it is absent.
pub(super) fn index_arg(args: &Args<'_>, index: usize, default: i64) -> Result<i64, CommandError> {
    if index >= args.len() {
        return Ok(default);
    }
    int_arg(args, index).map_err(|_| CommandError::Raw("Couldn't parse as integer".to_owned()))
}

/// Returns the name of the type of a value, as in `JSON.TYPE`.
pub(super) fn type_name(value: Value<'_>) -> &'static str {
    match value.kind() {
        Kind::Null => "null",
        Kind::Boolean => "boolean",
        Kind::Number if matches!(value.as_number(), Some(Number::Integer(_))) => "integer",
        Kind::Number => "number",
        Kind::String => "string",
        Kind::Array => "array",
        Kind::Object => "object",
    }
}

pub(super) fn wrong_value_type(expected: &str, found: &str) -> CommandError {
    let line =
        format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}");
    CommandError::Conflict(line.into())
}

/// A path as the client wrote it.
#[derive(Clone, Copy)]
pub(super) struct PathArg<'a>(pub(super) &'a [u8]);

impl<'a> PathArg<'a> {
    /// The path of a command that omits it.
    pub(super) const DEFAULT: Self = Self(b".");

    pub(super) fn at(args: &Args<'a>, index: usize) -> Self {
        if index < args.len() { Self(args.at(index)) } else { Self::DEFAULT }
    }

    pub(super) fn is_legacy(self) -> bool {
        Path::is_legacy(self.0)
    }

    pub(super) fn parse(self, budget: &mut Budget) -> Result<Path<'a>, Error> {
        budget.charge(self.0.len() / 2)?;
        Path::parse(self.0)
    }

    /// Returns the error `Path '...' does not exist`, followed by `suffix`. A legacy path is quoted
    /// as the JSONPath that it stands for.
    pub(super) fn missing(self, suffix: &str) -> CommandError {
        match self.0 {
            b"." => PathArg(b"$").missing_verbatim(suffix),
            _ if !self.is_legacy() => self.missing_verbatim(suffix),
            [b'.', rest @ ..] | rest => PathArg(&[b"$.", rest].concat()).missing_verbatim(suffix),
        }
    }

    /// Like [`PathArg::missing`], for the commands that quote the path as it was written.
    pub(super) fn missing_verbatim(self, suffix: &str) -> CommandError {
        let path = String::from_utf8_lossy(self.0);
        CommandError::Conflict(format!("ERR Path '{path}' does not exist{suffix}").into())
    }
}

fn document_of<'k>(
    found: Option<KeyRef<'k>>,
    budget: &mut Budget,
) -> Result<Option<&'k Document>, CommandError> {
    let json = found.map(KeyRef::typed::<Json>).transpose();
    let json = json.map_err(|_| CommandError::conflict("Existing key has wrong Redis type"))?;
    Ok(json.map(|json| &json.document).inspect(|document| budget.extend_for(document.text_len())))
}
