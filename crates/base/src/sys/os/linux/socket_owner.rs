//! Finds the user at the other end of a local TCP connection.

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Returns the user whose process has accepted the connection from `client` to `server`, or `None`
/// if no process in this network namespace has it open.
pub fn accepting_user(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let endpoint = |address: SocketAddr| Some((address.ip().to_canonical(), address.port()));
    let user_of = |line: &str| {
        let fields = Vec::from_iter(line.split_whitespace());
        let [_, local, remote, _, _, _, _, user, _, inode, ..] = fields[..] else { return None };
        // A socket that no process has open has no inode, and may show the user 0.
        let is_wanted =
            parse(local) == endpoint(server) && parse(remote) == endpoint(client) && inode != "0";
        user.parse().ok().filter(|_| is_wanted)
    };
    let mut tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter();
    tables.find_map(|path| fs::read_to_string(path).ok()?.lines().find_map(user_of))
}

/// The address consists of 32-bit words in the byte order of the machine.
fn parse(endpoint: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = endpoint.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?),
    };
    Some((ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn user_is_known_while_the_connection_is_accepted() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let user = || accepting_user(client.local_addr().unwrap(), server);
        assert_eq!(user(), None);
        let accepted = listener.accept().unwrap();
        assert_eq!(user(), Some(rustix::process::geteuid().as_raw()));
        drop(accepted);
        assert_eq!(user(), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn mapped_address_is_that_of_ipv4() {
        let loopback = Some((IpAddr::from([127, 0, 0, 1]), 6379));
        assert_eq!(parse("0100007F:18EB"), loopback);
        assert_eq!(parse("0000000000000000FFFF00000100007F:18EB"), loopback);
    }
}
