//! Binding of sockets. `[::]` serves both families, whatever the system's default is, or IPv4 alone
//! where the kernel has no IPv6.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
};

use socket2::{Domain, Socket, Type};

/// Returns a non-blocking TCP listener whose queue holds `backlog` connections.
pub fn listen_tcp(address: SocketAddr, backlog: u32) -> io::Result<TcpListener> {
    let (socket, address) = open_socket(address, Type::STREAM)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(backlog.cast_signed())?;
    Ok(socket.into())
}

/// Returns a bound, non-blocking UDP socket.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let (socket, address) = open_socket(address, Type::DGRAM)?;
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Returns a new socket, and the address to bind it to.
fn open_socket(address: SocketAddr, kind: Type) -> io::Result<(Socket, SocketAddr)> {
    let is_dual_stack = address.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match Socket::new(Domain::for_address(address), kind, None) {
        Err(_) if is_dual_stack => {
            return open_socket((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind);
        }
        socket => socket?,
    };
    if is_dual_stack {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    Ok((socket, address))
}
