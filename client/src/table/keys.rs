//! Locates the keys among the arguments of a command.

/// The positions of a command's keys. The command name is at position 0.
///
/// ```
/// use tsubame_client::{KeySpec, lookup};
/// let get = lookup(b"GET", None).unwrap();
/// assert_eq!(get.keys, KeySpec::Range { first: 1, last: 1, step: 1 });
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeySpec {
    /// The command has no keys.
    None,
    /// Every `step`-th argument from `first` to `last`, inclusive.
    Range {
        /// The position of the first key.
        first: u8,
        /// The position of the last key. Negative values count from the end, so -1 is the last
        /// argument.
        last: i8,
        /// The distance between two keys.
        step: u8,
    },
    /// A key count (`numkeys`) followed by the keys, as in `EVAL`. One more key may precede the
    /// count, as in `ZUNIONSTORE`.
    Counted {
        /// The position of the key count.
        count: u8,
        /// The distance between two keys.
        step: u8,
        /// The position of a key that the count does not include, or 0 if there is none.
        fixed: u8,
    },
    /// The first half of the arguments after `STREAMS`, as in `XREAD`.
    Streams,
}

impl KeySpec {
    /// Calls `visit` with the position of each key. `arg` returns one of the `argc` arguments by
    /// position. Malformed arguments are not reported, because the server will reject them.
    pub(crate) fn for_each_key<'a>(
        self,
        argc: usize,
        arg: impl Fn(usize) -> Option<&'a [u8]>,
        mut visit: impl FnMut(usize),
    ) {
        match self {
            KeySpec::None => {}
            KeySpec::Range { first, last, step } => {
                let last = if last < 0 {
                    argc.saturating_sub(usize::from(last.unsigned_abs()))
                } else {
                    last as usize
                };
                (usize::from(first)..=last.min(argc.saturating_sub(1)))
                    .step_by(usize::from(step.max(1)))
                    .for_each(visit);
            }
            KeySpec::Counted { count, step, fixed } => {
                if fixed != 0 {
                    visit(usize::from(fixed));
                }
                let count = usize::from(count);
                let number = arg(count)
                    .and_then(|n| std::str::from_utf8(n).ok())
                    .and_then(|n| n.parse::<usize>().ok())
                    .unwrap_or(0);
                (count + 1..argc).step_by(usize::from(step.max(1))).take(number).for_each(visit);
            }
            KeySpec::Streams => {
                let streams = (first_stream_option(arg(1))..argc).find(|index| {
                    arg(*index).is_some_and(|arg| arg.eq_ignore_ascii_case(b"streams"))
                });
                if let Some(index) = streams {
                    (index + 1..index + 1 + (argc - index - 1) / 2).for_each(visit);
                }
            }
        }
    }
}

/// Returns the position of the first option of `XREAD` or `XREADGROUP`, given the argument at
/// position 1. The group and consumer names are skipped, because they can equal a keyword.
pub(crate) fn first_stream_option(first_arg: Option<&[u8]>) -> usize {
    if first_arg.is_some_and(|arg| arg.eq_ignore_ascii_case(b"group")) { 4 } else { 1 }
}

#[cfg(test)]
mod tests {
    use super::super::lookup;

    fn check(command: &str, keys: &[&str]) {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let info = lookup(args[0], args.get(1).copied()).expect(command);
        let mut found = Vec::new();
        info.keys.for_each_key(
            args.len(),
            |index| args.get(index).copied(),
            |index| found.push(args[index]),
        );
        let found: Vec<&str> = found.iter().map(|key| std::str::from_utf8(key).unwrap()).collect();
        assert_eq!(found, keys, "{command}");
    }

    #[test]
    fn finds_the_keys_of_each_key_spec() {
        check("GET k", &["k"]);
        check("MSET a 1 b 2", &["a", "b"]);
        check("DEL a b c", &["a", "b", "c"]);
        check("BLPOP a b 0", &["a", "b"]);
        check("EVAL s 2 a b c", &["a", "b"]);
        check("EVAL s 0 a", &[]);
        check("EVAL s 9 a", &["a"]);
        check("EVAL s nonsense a", &[]);
        check("ZUNIONSTORE d 2 a b WEIGHTS 1 2", &["d", "a", "b"]);
        check("ZINTER 2 a b WITHSCORES", &["a", "b"]);
        check("BLMPOP 1.5 2 a b LEFT", &["a", "b"]);
        check("XREAD COUNT 1 STREAMS a b 0 0", &["a", "b"]);
        check("XREADGROUP GROUP g c streams a 0", &["a"]);
        check("XREADGROUP GROUP streams c STREAMS a 0", &["a"]);
        check("OBJECT ENCODING k", &["k"]);
        check("PING", &[]);
        check("SORT k BY x STORE d", &["k"]);
        check("SPUBLISH ch m", &["ch"]);
        check("MSETEX 2 a 1 b 2 EX 5", &["a", "b"]);
    }
}
