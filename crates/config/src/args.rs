//! The command line: `tsubame [FILE] [--DIRECTIVE VALUE…]… [-]`.

use std::path::PathBuf;

use super::words::{quote, split_args};

/// The action selected by the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Invocation {
    /// Start a server with this configuration.
    Serve(ConfigSource),
    /// `-v` or `--version`.
    Version,
    /// `-h` or `--help`.
    Help,
    /// `--sentinel`, in any position.
    Sentinel,
    /// An option with a single dash, such as the `-p` of `redis-cli`, in place of the first
    /// directive. Its value is omitted, because it may be a password.
    ShortOption(char),
}

/// The sources of the configuration: a file, standard input and command-line options. They are
/// concatenated in this order, so the command line takes precedence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigSource {
    /// The file named by the first argument, as an absolute path.
    pub file: Option<PathBuf>,
    /// Whether the last argument is `-`.
    pub from_stdin: bool,
    /// The data read from standard input, if `from_stdin` is set.
    pub stdin: Vec<u8>,
    /// The options as lines of a configuration file.
    pub options: Vec<u8>,
}

impl Invocation {
    /// Parses the arguments after the program name.
    pub fn parse(args: &[Vec<u8>]) -> Self {
        match args {
            [first, ..] if matches!(first.as_slice(), b"-v" | b"--version") => Self::Version,
            [first, ..] if matches!(first.as_slice(), b"-h" | b"--help") => Self::Help,
            _ if args.iter().any(|arg| arg == b"--sentinel") => Self::Sentinel,
            _ => match args.iter().find(|arg| arg.starts_with(b"-")).map(Vec::as_slice) {
                Some([b'-', letter, ..]) if letter.is_ascii_alphabetic() => {
                    Self::ShortOption(char::from(*letter))
                }
                _ => Self::Serve(parse_serve(args)),
            },
        }
    }
}

fn parse_serve(args: &[Vec<u8>]) -> ConfigSource {
    use std::os::unix::ffi::OsStrExt;
    let mut source = ConfigSource::default();
    let mut args = args;
    if let [first, rest @ ..] = args
        && !first.starts_with(b"-")
    {
        let path = PathBuf::from(std::ffi::OsStr::from_bytes(first));
        source.file = Some(std::path::absolute(&path).unwrap_or(path));
        args = rest;
    }
    if let [dash, rest @ ..] = args
        && dash == b"-"
        && source.file.is_none()
    {
        source.from_stdin = true;
        args = rest;
    }
    if let [rest @ .., last] = args
        && last == b"-"
    {
        source.from_stdin = true;
        args = rest;
    }
    source.options = option_lines(args);
    source
}

/// Converts options to configuration lines: `--port 7000` becomes `port "7000"`. An argument with
/// two dashes starts a new option only after the previous option's first value, so that a value can
/// begin with dashes. `--port=7000` is equivalent to `--port 7000`.
fn option_lines(args: &[Vec<u8>]) -> Vec<u8> {
    let mut lines = Vec::new();
    let mut expects_option = true;
    for (index, arg) in args.iter().enumerate() {
        let Some(option) = arg.strip_prefix(b"--").filter(|_| expects_option) else {
            lines.extend(quote(arg));
            lines.push(b' ');
            expects_option = true;
            continue;
        };
        if !lines.is_empty() {
            lines.push(b'\n');
        }
        if let Some((name, value)) = split_assignment(option) {
            lines.extend([name, b" ", &quote(value), b" "].concat());
            continue;
        }
        lines.extend_from_slice(option);
        lines.push(b' ');
        // A single argument such as `"--port 7000"` already includes its value.
        expects_option = split_args(arg).is_none_or(|words| words.len() != 1);
        let next_is_option = args.get(index + 1).is_none_or(|next| next.starts_with(b"--"));
        if !expects_option && arg.eq_ignore_ascii_case(b"--save") && next_is_option {
            lines.extend_from_slice(b"\"\"");
            expects_option = true;
        }
    }
    lines
}

/// Splits `NAME=VALUE`. In `"requirepass a=b"`, the equals sign belongs to the value.
fn split_assignment(option: &[u8]) -> Option<(&[u8], &[u8])> {
    let (name, rest) = option.split_at(option.iter().position(|byte| *byte == b'=')?);
    let is_name = !name.is_empty() && !name.iter().any(u8::is_ascii_whitespace);
    is_name.then_some((name, &rest[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(args: &[&str], options: &str) {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.as_bytes().to_vec()).collect();
        let Invocation::Serve(source) = Invocation::parse(&args) else {
            panic!("expected Invocation::Serve")
        };
        assert_eq!(String::from_utf8_lossy(&source.options), options);
    }

    #[test]
    fn options_are_converted_to_config_lines() {
        check(&["--port", "7000", "--bind", "a", "b"], "port \"7000\" \nbind \"a\" \"b\" ");
        check(&["--port 7000", "--hz", "-1"], "port 7000 \nhz \"-1\" ");
        check(&["--save", "--port", "1"], "save \"\"\nport \"1\" ");
        check(&["--foo", "--bar"], "foo \"--bar\" ");
        check(&["--requirepass", "-x"], "requirepass \"-x\" ");
    }

    #[test]
    fn equals_sign_separates_only_a_name_from_its_value() {
        check(&["--port=7000", "--save=", "--hz", "1"], "port \"7000\" \nsave \"\" \nhz \"1\" ");
        check(&["--requirepass=a b=c"], "requirepass \"a b=c\" ");
        check(&["--bind=a", "b"], "bind \"a\" \"b\" ");
        check(&["--requirepass a=b"], "requirepass a=b ");
        check(&["--requirepass", "--a=b"], "requirepass \"--a=b\" ");
    }

    #[test]
    fn file_is_the_first_argument_and_stdin_the_last() {
        let args = [b"/etc/t.conf".to_vec(), b"--hz".to_vec(), b"5".to_vec(), b"-".to_vec()];
        let Invocation::Serve(source) = Invocation::parse(&args) else {
            panic!("expected Invocation::Serve")
        };
        assert_eq!(source.file, Some(PathBuf::from("/etc/t.conf")));
        assert!(source.from_stdin);
        assert_eq!(source.options, b"hz \"5\" ");
    }

    #[test]
    fn version_and_help() {
        assert_eq!(Invocation::parse(&[b"--version".to_vec()]), Invocation::Version);
        assert_eq!(Invocation::parse(&[b"-v".to_vec(), b"x".to_vec()]), Invocation::Version);
        assert_eq!(Invocation::parse(&[b"-h".to_vec()]), Invocation::Help);
    }
}
