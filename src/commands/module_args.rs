//! Argument syntax that the commands of the Redis modules share.

use tsubame_types::double::parse_double;
use tsubame_types::long_double::LongDouble;

/// Like [`parse_double`], but also accepts hexadecimal notation, as the Redis modules do.
pub(super) fn parse_module_double(text: &[u8]) -> Option<f64> {
    parse_double(text).or_else(|| {
        let is_hexadecimal = text.iter().take(3).any(|byte| byte.eq_ignore_ascii_case(&b'x'));
        let value = is_hexadecimal.then(|| LongDouble::parse(text))??.to_f64();
        value.is_finite().then_some(value)
    })
}
