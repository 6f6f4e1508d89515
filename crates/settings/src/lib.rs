//! Declares settings as struct fields, each with a value format. The relay loads them from its
//! configuration file, the environment and flags; `zeolite-mirror` exposes mirror settings as
//! flags.
//!
//! [`read`] has one parser for each type of human-entered value. The parsers are shared by
//! settings, commands, the admin API and the web UI.

#![forbid(unsafe_code)]

mod fingerprint;
mod forms;
pub mod named_path;
pub mod read;
pub mod secrets;

pub use fingerprint::non_default;
pub use forms::*;
pub use toml::Value;

/// A TOML table in the configuration file, or an array of tables.
pub trait Table {
    /// Lists the table's settings in display order.
    fn settings(&mut self, table: &str) -> Vec<Setting<'_>>;
}

/// Array elements are named by index: `mirror.0`, `mirror.1` and so on.
impl<T: Table> Table for Vec<T> {
    fn settings(&mut self, array: &str) -> Vec<Setting<'_>> {
        let tables = self.iter_mut().enumerate();
        tables.flat_map(|(at, table)| table.settings(&format!("{array}.{at}"))).collect()
    }
}

pub struct Setting<'a> {
    /// The name of the enclosing table. Empty for a top-level setting.
    pub table: String,
    pub name: &'static str,
    /// The fully qualified name, such as `store.archive`.
    pub key: String,
    pub help: &'static str,
    pub accepts: String,
    pub is_required: bool,
    /// `None` if the setting is required, or is unset by default.
    pub default: Option<Value>,
    /// Parses a value and assigns it to the field. The error describes the accepted values.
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

    /// Makes the setting also assign a second field from the same value. Used by [`settings!`].
    #[doc(hidden)]
    pub fn also<T: 'static>(self, field: &'a mut T, read: fn(&Value) -> T) -> Self {
        let mut set_first = self.set;
        let set = Box::new(move |value: &Value| set_first(value).map(|()| *field = read(value)));
        Self { set, ..self }
    }
}

/// Defines a struct whose fields are settings. Each has help text (its doc comment), a name, a
/// type, a default as written in TOML, and a [`Form`]. Without a default, it starts out unset.
///
/// `fields` declares plain Rust fields that are not settings, and `tables` declares nested settings
/// structs. `=> field: read` after a form also assigns one of the `fields`.
#[macro_export]
macro_rules! settings {
    (@default $form:expr) => { Default::default() };
    (@default $form:expr, $default:expr) => {
        ($form.read)(&$crate::Value::from($default)).expect("the default is valid")
    };
    ($(#[$attribute:meta])* pub struct $table:ident {
        $($(#[doc = $help:literal])+ $name:ident: $type:ty $(= $default:expr)?, $form:expr $(=> $second:ident: $read:expr)?;)+
        $(fields { $($(#[doc = $about:literal])* $field:ident: $field_type:ty = $value:expr;)+ })?
        $(tables { $($inner:ident: $inner_type:ty;)+ })?
    }) => {
        $(#[$attribute])*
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
                )$(.also(&mut self.$second, $read))?),+];
                let settings = settings.into_iter();
                $($(let settings = settings.chain(self.$inner.settings(stringify!($inner)));)+)?
                settings.collect()
            }
        }
    };
}

/// Formats Unix seconds as in `2027-01-04T04:00:00Z`, which [`read::date`] accepts.
pub fn format_time(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|it| jiff::Timestamp::from_second(it).ok());
    time.map_or_else(|| seconds.to_string(), |time| time.to_string())
}
