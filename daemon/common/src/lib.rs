//! Utilities shared by the daemon and the trader. `daemon/src/lib.rs` describes the layering.

pub mod bearer;
pub mod claims;
pub mod clock;
pub mod cookies;
pub mod dial;
pub mod expiring_map;
pub mod histogram;
pub mod http_client;
pub mod id;
pub mod json_object;
pub mod locks;
pub mod log_line;
pub mod log_throttle;
pub mod memory;
pub mod open_files;
pub mod pacing;
pub mod passwords;
pub mod pem;
pub mod prometheus;
pub mod random;
pub mod rejection_log;
pub mod reloadable;
pub mod secret;
pub mod service;
pub mod shell_syntax;
pub mod small_map;
pub mod stderr;
pub mod stop_signals;
pub mod tail;
pub mod text_file;
pub mod tls;
pub mod utf8;
pub mod version;

pub use tidings_util::{backoff, files, singleflight, tls_error, vital};

/// Declares an enum with a string name for each variant, an `ALL` constant, and a method that
/// returns the name.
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
            /// All variants, in declaration order.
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
