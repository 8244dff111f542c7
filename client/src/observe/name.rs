//! Operation names for spans and metrics, such as `GET`, `PIPELINE GET` and `MULTI`.

use std::borrow::Cow;

use crate::request::Request;

/// Maximum length of the name of a command that is not in the table.
const NAME_BYTES_MAX: usize = 32;

/// Returns the command name, including a known subcommand. For an unknown command, returns the
/// first argument if it looks like a command name, and otherwise `_OTHER`.
pub(crate) fn command_name(request: &Request) -> Cow<'static, str> {
    if let Some(info) = request.info {
        return Cow::Borrowed(info.name);
    }
    let word = request.body.args().next().unwrap_or_default();
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    match std::str::from_utf8(word) {
        Ok(name)
            if !name.is_empty() && name.len() <= NAME_BYTES_MAX && word.iter().all(is_name) =>
        {
            Cow::Owned(name.to_ascii_uppercase())
        }
        _ => Cow::Borrowed("_OTHER"),
    }
}

/// Returns `kind`, followed by the command name if all `requests` have the same one.
pub(crate) fn batch_name(kind: &'static str, requests: &mut [Request]) -> Cow<'static, str> {
    requests.iter_mut().for_each(Request::resolve);
    let mut names = requests.iter().map(command_name);
    match names.next() {
        Some(first) if names.all(|name| name == first) => Cow::Owned(format!("{kind} {first}")),
        _ => Cow::Borrowed(kind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved_request(command: &str) -> Request {
        let mut request = Request::raw(command);
        request.resolve();
        request
    }

    #[test]
    fn operation_names_never_include_arguments() {
        for (command, name) in [
            ("get secret", "GET"),
            ("OBJECT ENCODING secret", "OBJECT ENCODING"),
            ("json.set secret", "JSON.SET"),
            ("{\"secret\":1}", "_OTHER"),
            ("", "_OTHER"),
        ] {
            assert_eq!(command_name(&resolved_request(command)), name, "{command:?}");
        }
        assert_eq!(
            batch_name("PIPELINE", &mut [resolved_request("get a"), resolved_request("GET b")]),
            "PIPELINE GET"
        );
        assert_eq!(
            batch_name("MULTI", &mut [resolved_request("get a"), resolved_request("set b c")]),
            "MULTI"
        );
        assert_eq!(batch_name("PIPELINE", &mut []), "PIPELINE");
    }
}
