//! Structs whose fields are settings, and the forms of their values. The relay reads them from its
//! file, the environment and flags; `zeolite-mirror` has flags for those of a mirror.

#![forbid(unsafe_code)]

use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;

pub use toml::Value;
use zeolite_proto::{Kind, PubKey};

/// A table of the file, or an array of tables.
pub trait Table {
    /// Every setting, in the order in which they are shown.
    fn settings(&mut self, table: &str) -> Vec<Setting<'_>>;
}

/// The tables of the array `mirror` are `mirror.0`, `mirror.1` and so on.
impl<T: Table> Table for Vec<T> {
    fn settings(&mut self, array: &str) -> Vec<Setting<'_>> {
        let tables = self.iter_mut().enumerate();
        tables.flat_map(|(at, table)| table.settings(&format!("{array}.{at}"))).collect()
    }
}

pub struct Setting<'a> {
    /// Empty for settings that stand in no table.
    pub table: String,
    pub name: &'static str,
    /// With the table, `store.archive`.
    pub key: String,
    pub help: &'static str,
    pub accepts: String,
    pub is_required: bool,
    /// `None`: it is required, or not set.
    pub default: Option<Value>,
    /// Changes the value. The error says what it must be.
    pub set: Box<dyn FnMut(&Value) -> Result<(), String> + 'a>,
}

impl<'a> Setting<'a> {
    /// Used by [`settings!`].
    pub fn new<T: 'static>(
        (table, name): (&str, &'static str),
        help: &'static str,
        default: Option<Value>,
        Form { accepts, is_required, read }: Form<T>,
        field: &'a mut T,
    ) -> Self {
        Self {
            table: table.to_owned(),
            name,
            key: if table.is_empty() { name.to_owned() } else { format!("{table}.{name}") },
            help: help.trim(),
            accepts,
            is_required,
            default: default.filter(|_| !is_required),
            set: Box::new(move |value| read(value).map(|value| *field = value)),
        }
    }
}

/// Defines a struct whose fields are settings. Each has its explanation for users, name, type,
/// default as in the file, and form. Without a default it is not set.
///
/// `fields` are not settings, and have Rust values. `tables` are structs with settings.
#[macro_export]
macro_rules! settings {
    (@default $form:expr) => { Default::default() };
    (@default $form:expr, $default:expr) => {
        ($form.read)(&$crate::Value::from($default)).expect("the default is valid")
    };
    (pub struct $table:ident {
        $($(#[doc = $help:literal])+ $name:ident: $type:ty $(= $default:expr)?, $form:expr;)+
        $(fields { $($(#[doc = $about:literal])* $field:ident: $field_type:ty = $value:expr;)+ })?
        $(tables { $($inner:ident: $inner_type:ty;)+ })?
    }) => {
        #[derive(Clone, Debug, PartialEq)]
        pub struct $table {
            $($(#[doc = $help])+ pub $name: $type,)+
            $($($(#[doc = $about])* pub $field: $field_type,)+)?
            $($(pub $inner: $inner_type,)+)?
        }

        impl Default for $table {
            fn default() -> Self {
                Self {
                    $($name: $crate::settings!(@default $form $(, $default)?),)+
                    $($($field: $value,)+)?
                    $($($inner: Default::default(),)+)?
                }
            }
        }

        impl $crate::Table for $table {
            fn settings(&mut self, table: &str) -> Vec<$crate::Setting<'_>> {
                let settings = [$($crate::Setting::new(
                    (table, stringify!($name)),
                    concat!($($help),+),
                    None$(.or(Some($crate::Value::from($default))))?,
                    $form,
                    &mut self.$name,
                )),+];
                let settings = settings.into_iter();
                $($(let settings = settings.chain(self.$inner.settings(stringify!($inner)));)+)?
                settings.collect()
            }
        }
    };
}

/// What a value looks like, and how it is read.
pub struct Form<T> {
    pub accepts: String,
    pub is_required: bool,
    pub read: Box<dyn Fn(&Value) -> Result<T, String>>,
}

impl<T: 'static> Form<T> {
    pub fn new(accepts: String, read: impl Fn(&Value) -> Option<T> + 'static) -> Self {
        let refusal = format!("must be {accepts}");
        let read = Box::new(move |value: &_| read(value).ok_or_else(|| refusal.clone()));
        Self { accepts, is_required: false, read }
    }

    /// The table cannot do without this setting.
    pub fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

/// A value as text. Numbers, `true` and `false` may stand in the file with and without quotes.
pub fn text(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) => text.trim().to_owned(),
        Value::Integer(_) | Value::Boolean(_) => value.to_string(),
        _ => return None,
    };
    Some(text).filter(|text| !text.is_empty())
}

pub fn from_text<T: 'static>(
    accepts: impl Into<String>,
    read: impl Fn(&str) -> Option<T> + 'static,
) -> Form<T> {
    Form::new(accepts.into(), move |value| read(&text(value)?))
}

pub fn parsed<T: FromStr + 'static>(accepts: impl Into<String>) -> Form<T> {
    from_text(accepts, |text| text.parse().ok())
}

/// A text that satisfies a condition.
pub fn text_if(accepts: &str, is_valid: fn(&str) -> bool) -> Form<String> {
    from_text(accepts, move |text| is_valid(text).then(|| text.to_owned()))
}

pub fn path() -> Form<PathBuf> {
    parsed("a path, relative to the working directory")
}

pub fn switch() -> Form<bool> {
    parsed("true or false")
}

pub fn pubkey() -> Form<PubKey> {
    parsed("a public key in hex or as npub1...")
}

pub fn kind() -> Form<Kind> {
    from_text("a kind, 0 to 65535", |text| text.replace('_', "").parse().ok().map(Kind))
}

pub fn integer<T>(min: T, max: T) -> Form<T>
where
    T: Display + FromStr + PartialOrd + 'static,
{
    from_text(format!("an integer from {min} to {max}"), move |text| {
        text.replace('_', "").parse().ok().filter(|number| (&min..=&max).contains(&number))
    })
}

/// Seconds, or a number of things.
pub fn positive() -> Form<u64> {
    integer(1, u32::MAX.into())
}

/// A bound on seconds, or on things a second.
pub fn bound() -> Form<Option<u64>> {
    or("any", positive())
}

/// A number of bytes, as an integer or with a unit, as the bounds are.
pub fn size(min: &'static str, max: &'static str) -> Form<usize> {
    from_text(format!("a size from {min} to {max}"), move |text| {
        let is_within =
            |bytes: &usize| (parse_bytes(min)..=parse_bytes(max)).contains(&Some(*bytes));
        parse_bytes(text).filter(is_within)
    })
}

/// Reads digits, which a unit may follow.
pub fn parse_bytes(text: &str) -> Option<usize> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '_');
    let number: usize = text[..text.len() - unit.len()].replace('_', "").parse().ok()?;
    let power = match &*unit.trim().to_ascii_lowercase() {
        "" | "b" => 0,
        "kib" => 10,
        "mib" => 20,
        "gib" => 30,
        "tib" => 40,
        _ => return None,
    };
    number.checked_mul(1 << power)
}

/// One of a few words, each with its value.
pub fn one_of<T: Copy>(words: &'static [(&'static str, T)]) -> Form<T> {
    let accepts: Vec<_> = words.iter().map(|(word, _)| format!("\"{word}\"")).collect();
    from_text(accepts.join(" or "), |text| {
        words.iter().find(|(word, _)| *word == text).map(|(_, value)| *value)
    })
}

/// A value that need not be set.
pub fn optional<T: 'static>(form: Form<T>) -> Form<Option<T>> {
    let read = Box::new(move |value: &_| (form.read)(value).map(Some));
    Form { accepts: form.accepts, is_required: false, read }
}

/// A value, or a word for its absence, such as "unlimited".
pub fn or<T: 'static>(word: &'static str, form: Form<T>) -> Form<Option<T>> {
    from_text(format!("{}, or \"{word}\"", form.accepts), move |text| match text {
        text if text == word => Some(None),
        text => (form.read)(&text.into()).ok().map(Some),
    })
}

/// Several values: an array in the file, a text with commas elsewhere.
pub fn list<T: 'static, L: FromIterator<T> + 'static>(form: Form<T>) -> Form<L> {
    Form::new(format!("a list, each {}", form.accepts), move |value| match value {
        Value::Array(entries) => entries.iter().map(|entry| (form.read)(entry).ok()).collect(),
        value => {
            let entries = value.as_str()?.split(',').filter(|entry| !entry.trim().is_empty());
            entries.map(|entry| (form.read)(&entry.into()).ok()).collect()
        }
    })
}
