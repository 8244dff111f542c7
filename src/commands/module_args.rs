//! Argument syntax that the commands of the Redis modules share.

use tsubame_base::Identity;
use tsubame_types::double::parse_double_as;

/// Parses a float as the Redis modules do, whatever the identity of the server.
pub(super) fn parse_module_double(text: &[u8]) -> Option<f64> {
    parse_double_as(Identity::Redis, text)
}
