//! System tests: the Debian packages are installed, run by a real systemd, upgraded and removed in
//! a container. They are slow and need root, so only `tests/run --long` runs them, after building
//! the packages.

mod deployment;
mod installation;
mod mass_reconnect;
mod package;
mod service;
mod trader;
