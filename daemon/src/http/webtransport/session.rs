//! The HTTP/3 side of one WebTransport session (draft-ietf-webtrans-http3).
//!
//! Browsers report a session as failed unless it ends on its CONNECT stream. The `wtransport` crate
//! hides that stream, so this module uses only the crate's codecs.

use std::{io, time::Duration};

use tokio::{io::AsyncReadExt, time::timeout};
use wtransport::{
    proto::{
        frame::{Frame, FrameKind},
        headers::Headers,
        session::{SessionRequest, SessionResponse},
        settings::Settings,
    },
    quinn::{Connection, RecvStream, SendStream, VarInt},
};

/// Type of HTTP/3's control stream (RFC 9114, section 6.2.1).
const CONTROL_STREAM_TYPE: u8 = 0;

/// HTTP/3's code for closing a connection without an error (RFC 9114, section 8.1).
const H3_NO_ERROR: VarInt = VarInt::from_u32(0x100);

/// Type of the capsule that closes a session, 0x2843, as a variable-length integer.
const CLOSE_CAPSULE_TYPE: [u8; 2] = [0x68, 0x43];

/// Marks a variable-length integer of two bytes (RFC 9000, section 16).
const TWO_BYTE_VARINT: u16 = 0x4000;

/// Maximum length of the reason in a close capsule.
const MAX_CLOSE_REASON_BYTES: usize = 1024;

/// Time that a client has to confirm the end of its session.
const CLOSE_CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// An accepted session. Dropping it closes the QUIC connection, which the client sees as an error
/// unless [`Session::close`] came first.
///
/// The client's unidirectional streams are never read: its settings change nothing, and QPACK's
/// dynamic table is disabled.
pub(super) struct Session {
    connection: Connection,
    /// Must stay open as long as the connection.
    _control_stream: SendStream,
    connect_send: SendStream,
    connect_recv: RecvStream,
}

impl Session {
    /// Sends the HTTP/3 settings, and accepts the first request if it is for a session.
    pub(super) async fn accept(connection: Connection) -> io::Result<(Self, SessionRequest)> {
        let settings = Settings::builder()
            .qpack_max_table_capacity(0_u8.into())
            .qpack_blocked_streams(0_u8.into())
            .enable_connect_protocol()
            .enable_webtransport()
            .enable_h3_datagrams()
            .webtransport_max_sessions(1_u8.into())
            .build();
        let mut control_stream = connection.open_uni().await?;
        control_stream.write_all(&[CONTROL_STREAM_TYPE]).await?;
        write_frame(&mut control_stream, settings.generate_frame()).await?;
        let (connect_send, connect_recv) = connection.accept_bi().await?;
        let mut session = Self {
            connection,
            _control_stream: control_stream,
            connect_send,
            connect_recv,
        };
        let (request, _) = read_first_frame(&mut session.connect_recv, parse_request).await?;
        let response = SessionResponse::ok().headers().generate_frame();
        write_frame(&mut session.connect_send, response).await?;
        Ok((session, request))
    }

    /// Accepts the client's bidirectional stream. Also returns the data that has been read from it.
    pub(super) async fn accept_stream(&self) -> io::Result<(SendStream, RecvStream, Vec<u8>)> {
        let (send, mut recv) = self.connection.accept_bi().await?;
        let own_id = u64::from(self.connect_send.id());
        let is_own = |frame: &Frame<'_>| (frame.session_id()?.into_u64() == own_id).then_some(());
        let ((), data) = read_first_frame(&mut recv, is_own).await?;
        Ok((send, recv, data))
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Waits until the client ends the session or the connection is lost. Cancel-safe.
    pub(super) async fn closed_by_client(&mut self) {
        // The stream must end right after a close capsule, so its content does not matter.
        while let Ok(Some(_)) = self.connect_recv.read_chunk(usize::MAX, true).await {}
    }

    /// Ends the session in order, with a code and a reason for the client.
    pub(super) async fn close(mut self, code: u16, reason: &[u8]) {
        let close = async {
            let capsule = Frame::new_data(encode_close_capsule(code, reason).into());
            write_frame(&mut self.connect_send, capsule).await?;
            self.connect_send.finish()?;
            // Closing the connection any earlier could overtake the capsule.
            self.connection.closed().await;
            Ok::<_, io::Error>(())
        };
        let _ = timeout(CLOSE_CONFIRM_TIMEOUT, close).await;
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.close(H3_NO_ERROR, b"");
    }
}

fn parse_request(frame: &Frame<'_>) -> Option<SessionRequest> {
    if !matches!(frame.kind(), FrameKind::Headers) {
        return None;
    }
    Headers::with_frame(frame).ok()?.try_into().ok()
}

/// Reads and parses a stream's first frame, skipping reserved frame types. Also returns the bytes
/// that were read beyond it. The codec limits the size of a frame.
async fn read_first_frame<T>(
    stream: &mut RecvStream,
    parse: impl Fn(&Frame<'_>) -> Option<T>,
) -> io::Result<(T, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        let mut rest = &bytes[..];
        match Frame::read(&mut rest).map_err(io::Error::other)? {
            Some(frame) if matches!(frame.kind(), FrameKind::Exercise(_)) => bytes = rest.to_vec(),
            Some(frame) => {
                let parsed = parse(&frame).ok_or(io::ErrorKind::InvalidData)?;
                return Ok((parsed, rest.to_vec()));
            }
            None => {
                if stream.read_buf(&mut bytes).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
    }
}

async fn write_frame(stream: &mut SendStream, frame: Frame<'_>) -> io::Result<()> {
    let mut bytes = Vec::new();
    frame
        .write(&mut bytes)
        .map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok(stream.write_all(&bytes).await?)
}

fn encode_close_capsule(code: u16, reason: &[u8]) -> Vec<u8> {
    let code = u32::from(code).to_be_bytes();
    let reason = &reason[..reason.len().min(MAX_CLOSE_REASON_BYTES)];
    let length = TWO_BYTE_VARINT | (code.len() + reason.len()) as u16;
    [
        &CLOSE_CAPSULE_TYPE[..],
        &length.to_be_bytes(),
        &code,
        reason,
    ]
    .concat()
}
