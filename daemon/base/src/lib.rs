//! What all parts of Tidings stand on. `daemon/src/lib.rs` has the whole house.

pub mod clock;
pub mod cookies;
pub mod dial;
pub mod histogram;
pub mod id;
pub mod json_object;
pub mod locks;
pub mod log_throttle;
pub mod passwords;
pub mod pem;
pub mod prometheus;
pub mod protocol;
pub mod random;
pub mod rejection_log;
pub mod reloadable;
pub mod secret;
pub mod shell_syntax;
pub mod text_file;
pub mod tls;

/// Declares an enum of which all values are known by name, and a method that gives the names.
#[macro_export]
macro_rules! named {
    (
        $(#[$about:meta])+
        pub enum $enum:ident {
            $($(#[$what:meta])+ $value:ident = $text:literal,)+
        }
        $(#[$gives:meta])+
        $name:ident
    ) => {
        $(#[$about])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $enum {
            $($(#[$what])+ $value,)+
        }

        impl $enum {
            /// All of them, as they are numbered.
            pub const ALL: [Self; [$($text),+].len()] = [$(Self::$value),+];

            $(#[$gives])+
            pub fn $name(self) -> &'static str {
                match self {
                    $(Self::$value => $text,)+
                }
            }
        }
    };
}
