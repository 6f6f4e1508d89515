//! Numbers and sizes.

use bytesize::ByteSize;
use zeolite_proto::Kind;

use super::{ValueError, tidy};

/// Besides dots and commas, these may stand between thousands.
const SPACERS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// A number that is not negative: `digits / 10^decimals`.
#[derive(Clone, Copy)]
pub(super) struct Decimal {
    digits: u128,
    decimals: u32,
}

impl Decimal {
    /// Reads `1500`, `1_500`, `1 500`, `1,500,000`, `1.5` and `1,5`, but not `1,500`.
    pub(super) fn read(text: &str) -> Result<Self, ValueError> {
        let text = text.strip_prefix('+').unwrap_or(text).replace('_', "");
        let (whole, fraction) = match text.rsplit_once(['.', ',']) {
            Some((whole, last)) if !whole.contains(['.', ',']) => {
                if last.len() == 3 && is_first_group(whole) && is_digits(last) {
                    return Err(ValueError::new(format!(
                        "{text} may have a decimal point or a thousands separator; write \
                         {whole}{last} for a whole number, or add a zero for a decimal: \
                         {whole}.{last}0"
                    )));
                }
                (whole, last)
            }
            // With one of each, the last is the decimal point.
            Some(parts) if text.contains('.') && text.contains(',') => parts,
            _ => (&*text, ""),
        };
        let groups: Vec<&str> =
            whole.split(|c| c == '.' || c == ',' || SPACERS.contains(&c)).collect();
        let is_grouped = is_first_group(groups[0]) && groups[1..].iter().all(|it| it.len() == 3);
        let has_both_marks = whole.contains('.') && whole.contains(',');
        let digits = groups.concat() + fraction;
        if !is_digits(&digits) || has_both_marks || (groups.len() > 1 && !is_grouped) {
            return Err(ValueError::new("it is not a number, or is negative"));
        }
        let digits = digits.parse().map_err(|_| too_large())?;
        Ok(Self { digits, decimals: fraction.len() as u32 })
    }

    /// The product, rounded down, and whether that is exact.
    pub(super) fn times(self, factor: u128) -> Result<(u128, bool), ValueError> {
        let product = self.digits.checked_mul(factor).ok_or_else(too_large)?;
        let divisor = 10_u128.checked_pow(self.decimals).ok_or_else(too_large)?;
        Ok((product / divisor, product.is_multiple_of(divisor)))
    }
}

pub(super) fn too_large() -> ValueError {
    ValueError::new("the number has too many digits")
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_first_group(text: &str) -> bool {
    is_digits(text) && text.len() <= 3 && !text.starts_with('0')
}

/// Splits a text before its first letter.
pub(super) fn split_unit(text: &str) -> (&str, &str) {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    (number.trim(), unit)
}

/// A whole number as `str::parse` takes it.
pub(crate) fn integer_digits(text: &str) -> Result<String, ValueError> {
    let text = tidy(text);
    let (sign, text) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    match Decimal::read(text)?.times(1)? {
        (number, true) => Ok(format!("{sign}{number}")),
        (_, false) => Err(ValueError::new("it has a fraction; write a whole number")),
    }
}

/// Only `_` may group the digits, since spaces and commas separate the kinds of a list.
pub fn kind(text: &str) -> Result<Kind, ValueError> {
    let number = tidy(text).replace('_', "").parse();
    number.map(Kind).map_err(|_| ValueError::new("a kind is a number from 0 to 65535"))
}

/// Bytes: `4096`, `10GB`, `1.5 GiB`. `kB` and `k` are 1,000 bytes, `KiB` and `Ki` 1,024.
pub fn size(text: &str) -> Result<u64, ValueError> {
    let (number, unit) = split_unit(tidy(text));
    let number = Decimal::read(number)?;
    let unit = unit.to_ascii_lowercase();
    let symbol = match unit.strip_suffix("/s").unwrap_or(&unit) {
        "" | "byte" | "bytes" => "b",
        "kilobyte" | "kilobytes" => "kb",
        "megabyte" | "megabytes" => "mb",
        "gigabyte" | "gigabytes" => "gb",
        "terabyte" | "terabytes" => "tb",
        symbol => symbol,
    };
    let unit: ByteSize = format!("1 {symbol}").parse().map_err(|_| {
        ValueError::new("the unit is unknown; write B, kB, MB, GB, TB, KiB, MiB, GiB or TiB")
    })?;
    let (bytes, is_exact) = number.times(unit.as_u64().into())?;
    if !is_exact && unit.as_u64() == 1 {
        return Err(ValueError::new("it is a fraction of a byte; add a unit, as in 1.5 GiB"));
    }
    bytes.try_into().map_err(|_| too_large())
}
