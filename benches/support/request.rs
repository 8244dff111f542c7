//! Encodes requests.

/// Encodes a command as a RESP array.
pub(crate) fn encode(args: &[&str]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", args.len());
    for arg in args {
        request += &format!("${}\r\n{arg}\r\n", arg.len());
    }
    request.into_bytes()
}
