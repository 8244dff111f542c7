//! Parses the shebang line of a script, such as `#!lua flags=no-writes,allow-stale`.

use tsubame_base::protocol::split_quoted;

/// The flags of a script or function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScriptFlags {
    /// False for a script without a shebang line, which follows the legacy rules: it may write, and
    /// each of its commands is checked separately for memory, staleness and slots.
    pub declared: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
    pub allow_stale: bool,
    pub no_cluster: bool,
    pub allow_cross_slot_keys: bool,
}

/// An invalid shebang line. The message is sent to the client after `ERR `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShebangError {
    #[error("Invalid script shebang")]
    Unterminated,
    #[error("Invalid engine in script shebang")]
    InvalidEngine,
    #[error("Could not find scripting engine '{0}'")]
    UnknownEngine(String),
    #[error("Unexpected engine in script shebang: {0}")]
    UnexpectedEngine(String),
    #[error("Unknown lua shebang option: {0}")]
    UnknownOption(String),
    #[error("Unexpected flag in script shebang: {0}")]
    UnknownFlag(String),
}

impl ScriptFlags {
    /// Sets the flag with this name. Returns `false` if the name is unknown.
    pub(super) fn set(&mut self, name: &[u8]) -> bool {
        let flag = match name {
            b"no-writes" => &mut self.no_writes,
            b"allow-oom" => &mut self.allow_oom,
            b"allow-stale" => &mut self.allow_stale,
            b"no-cluster" => &mut self.no_cluster,
            b"allow-cross-slot-keys" => &mut self.allow_cross_slot_keys,
            _ => return false,
        };
        *flag = true;
        true
    }

    /// Returns the names of the flags that are set, in the order that Valkey uses.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.no_writes, "no-writes"),
            (self.allow_oom, "allow-oom"),
            (self.allow_stale, "allow-stale"),
            (self.no_cluster, "no-cluster"),
            (self.allow_cross_slot_keys, "allow-cross-slot-keys"),
        ];
        all.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name)
    }

    /// Returns the flags that a script declares, or `None` if it has no valid shebang line.
    pub fn from_source(source: &[u8]) -> Option<Self> {
        parse(source).ok().map(|(flags, _)| flags).filter(|flags| flags.declared)
    }
}

/// Returns the flags and the source after the shebang line. The newline is kept, to preserve line
/// numbers.
pub(super) fn parse(source: &[u8]) -> Result<(ScriptFlags, &[u8]), ShebangError> {
    if !source.starts_with(b"#!") {
        return Ok((ScriptFlags::default(), source));
    }
    let end = memchr::memchr2(b'\n', 0, source)
        .filter(|&end| source[end] == b'\n')
        .ok_or(ShebangError::Unterminated)?;
    let args = split_quoted(&source[..end]).ok_or(ShebangError::InvalidEngine)?;
    let (engine, options) = args.split_first().ok_or(ShebangError::InvalidEngine)?;
    let mut flags = ScriptFlags { declared: true, ..ScriptFlags::default() };
    for option in options {
        let Some(list) = option.strip_prefix(b"flags=") else {
            return Err(ShebangError::UnknownOption(lossy(option)));
        };
        set_flags(&mut flags, list)?;
    }
    let engine = &engine[b"#!".len()..];
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(ShebangError::UnknownEngine(lossy(engine)));
    }
    Ok((flags, &source[end..]))
}

/// Checks the engine as Redis does: before the options, and only in lowercase.
pub(super) fn check_engine(source: &[u8]) -> Result<(), ShebangError> {
    let end = source.starts_with(b"#!").then(|| memchr::memchr(b'\n', source)).flatten();
    let args = end.and_then(|end| split_quoted(&source[..end])).unwrap_or_default();
    match args.first() {
        Some(engine) if engine != b"#!lua" => Err(ShebangError::UnexpectedEngine(lossy(engine))),
        _ => Ok(()),
    }
}

fn set_flags(flags: &mut ScriptFlags, list: &[u8]) -> Result<(), ShebangError> {
    if list.is_empty() {
        return Ok(());
    }
    match list.split(|&byte| byte == b',').find(|name| !flags.set(name)) {
        Some(unknown) => Err(ShebangError::UnknownFlag(lossy(unknown))),
        None => Ok(()),
    }
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(line: &str) -> String {
        parse(line.as_bytes()).map(|_| ()).expect_err(line).to_string()
    }

    #[test]
    fn flags_are_parsed_and_line_numbers_are_preserved() {
        let (flags, rest) =
            parse(b"#!lua flags=no-writes,allow-stale flags=allow-oom\nreturn 1").unwrap();
        let expected = ScriptFlags {
            declared: true,
            no_writes: true,
            allow_stale: true,
            allow_oom: true,
            ..ScriptFlags::default()
        };
        assert_eq!((flags, rest), (expected, &b"\nreturn 1"[..]));
        for line in ["#!lua flags=\n", "#!LUA\n", "#!lua \"flags=no-writes\"\n", "#!lua \r\n"] {
            assert!(parse(line.as_bytes()).unwrap().0.declared, "{line}");
        }
        assert_eq!(parse(b"return 1").unwrap().0, ScriptFlags::default());
    }

    /// The expected messages come from Valkey 9.1.
    #[test]
    fn invalid_shebang_gives_the_right_error() {
        assert_eq!(error("#!lua"), "Invalid script shebang");
        assert_eq!(error("#!lua\0x\n"), "Invalid script shebang");
        assert_eq!(error("#!py\n"), "Could not find scripting engine 'py'");
        assert_eq!(error("#!\n"), "Could not find scripting engine ''");
        assert_eq!(error("#!lua=5\n"), "Could not find scripting engine 'lua=5'");
        assert_eq!(error("#! lua\n"), "Unknown lua shebang option: lua");
        assert_eq!(error("#!lua \"flags\n"), "Invalid engine in script shebang");
        assert_eq!(error("#!lua foo=bar\n"), "Unknown lua shebang option: foo=bar");
        assert_eq!(error("#!lua flags=foo\n"), "Unexpected flag in script shebang: foo");
        assert_eq!(
            error("#!lua flags=no-writes, allow-stale\n"),
            "Unexpected flag in script shebang: "
        );
    }
}
