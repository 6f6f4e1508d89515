//! Structs whose fields are settings, and the forms of their values. The relay reads them from its
//! file, the environment and flags; `zeolite-mirror` has flags for those of a mirror.
//!
//! [`read`] has the one reader for each kind of value that people type. Forms use them, and so do
//! commands, administration and the page.

#![forbid(unsafe_code)]

mod forms;
pub mod read;
pub mod secrets;

pub use forms::*;
pub use toml::Value;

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

    /// Has the value fill a second field too. Used by [`settings!`].
    #[doc(hidden)]
    pub fn also<T: 'static>(self, field: &'a mut T, read: fn(&Value) -> T) -> Self {
        let mut set_first = self.set;
        let set = Box::new(move |value: &Value| set_first(value).map(|()| *field = read(value)));
        Self { set, ..self }
    }
}

/// Defines a struct whose fields are settings. Each has its explanation for users, name, type,
/// default as in the file, and form. Without a default it is not set.
///
/// `fields` are not settings, and have Rust values. `tables` are structs with settings. `=> field: read`
/// after a form fills one of the `fields` from the same value.
#[macro_export]
macro_rules! settings {
    (@default $form:expr) => { Default::default() };
    (@default $form:expr, $default:expr) => {
        ($form.read)(&$crate::Value::from($default)).expect("the default is valid")
    };
    (pub struct $table:ident {
        $($(#[doc = $help:literal])+ $name:ident: $type:ty $(= $default:expr)?, $form:expr $(=> $second:ident: $read:expr)?;)+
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
                )$(.also(&mut self.$second, $read))?),+];
                let settings = settings.into_iter();
                $($(let settings = settings.chain(self.$inner.settings(stringify!($inner)));)+)?
                settings.collect()
            }
        }
    };
}
