//! A blocking NBD client over a Unix socket or TCP, with deadlines.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nbd_frontend::proto::reply::ReplyStyle;
use nbd_frontend::{Client, ClientCommand, ClientReply};
use nix::errno::Errno;

const BUFFER_LEN_MAX: usize = 256 << 10;

/// One attached connection.
pub struct Nbd {
    /// May be a TCP socket: only calls that all stream sockets have are made.
    stream: UnixStream,
    client: Client,
    buffer: Vec<u8>,
}

/// Where a server listens.
#[derive(Clone, Debug)]
pub enum Endpoint {
    Unix(PathBuf),
    /// In clear text.
    Tcp(SocketAddr),
}

impl Endpoint {
    /// The result may be a TCP socket, and is fit only for calls that all stream sockets have.
    pub fn connect(&self) -> io::Result<UnixStream> {
        match self {
            Self::Unix(path) => UnixStream::connect(path),
            Self::Tcp(address) => Ok(OwnedFd::from(TcpStream::connect(address)?).into()),
        }
    }
}

/// Why an attempt to attach, or a request, failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NbdError {
    /// The server closed, refused, or is not there.
    #[error(transparent)]
    Closed(Cause),
    /// The request was answered with this error.
    #[error("{0}")]
    Failed(String),
    #[error("the daemon did not answer in time")]
    Silent,
}

/// Why there is no connection.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("{}", io::Error::from_raw_os_error(*.0))]
    Os(i32),
    #[error("the daemon closed the connection: perhaps it no longer serves the volume")]
    EndOfStream,
    /// A refusal in the handshake, or anything else that ends the client.
    #[error("{0}")]
    Protocol(String),
}

impl From<io::Error> for NbdError {
    fn from(error: io::Error) -> Self {
        match (error.kind(), error.raw_os_error()) {
            (io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut, _) => Self::Silent,
            (_, Some(number)) => Self::Closed(Cause::Os(number)),
            (_, None) => protocol_error(error),
        }
    }
}

impl From<NbdError> for io::Error {
    fn from(error: NbdError) -> Self {
        match error {
            NbdError::Closed(Cause::Os(number)) => Self::from_raw_os_error(number),
            NbdError::Silent => Errno::EAGAIN.into(),
            other => Self::other(other),
        }
    }
}

impl Nbd {
    /// Attaches by a Unix socket; every wait on the connection ends after `limit`.
    pub fn attach(socket: &Path, export: &str, limit: Duration) -> Result<Self, NbdError> {
        Self::connect(
            &Endpoint::Unix(socket.into()),
            export,
            limit,
            ReplyStyle::Simple,
        )
    }

    /// Like [`Self::attach`], by TCP.
    pub fn attach_tcp(
        address: SocketAddr,
        export: &str,
        limit: Duration,
    ) -> Result<Self, NbdError> {
        Self::connect(&Endpoint::Tcp(address), export, limit, ReplyStyle::Simple)
    }

    /// Like [`Self::attach`], with any endpoint and reply style.
    pub fn connect(
        endpoint: &Endpoint,
        export: &str,
        limit: Duration,
        style: ReplyStyle,
    ) -> Result<Self, NbdError> {
        let stream = endpoint.connect()?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        let mut nbd = Self {
            stream,
            client: Client::new(export, style),
            buffer: vec![0; 4096],
        };
        while nbd.client.export().is_none() {
            nbd.exchange()?;
        }
        Ok(nbd)
    }

    /// Another handle of the socket: to shut it down, or to speak NBD without this client.
    pub fn socket(&self) -> io::Result<UnixStream> {
        self.stream.try_clone()
    }

    /// Size of the export in bytes, from the handshake.
    pub fn size(&self) -> u64 {
        self.client.export().map_or(0, |export| export.size)
    }

    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), NbdError> {
        self.request(ClientCommand::Write {
            offset,
            data,
            fua: false,
        })
        .map(drop)
    }

    pub fn trim(&mut self, offset: u64, len: u32) -> Result<(), NbdError> {
        self.request(ClientCommand::Trim {
            offset,
            len,
            fua: false,
        })
        .map(drop)
    }

    pub fn flush(&mut self) -> Result<(), NbdError> {
        self.request(ClientCommand::Flush).map(drop)
    }

    pub fn read(&mut self, offset: u64, len: u32) -> Result<Vec<u8>, NbdError> {
        self.request(ClientCommand::Read { offset, len })
    }

    /// Queues a request, and returns its cookie.
    pub fn submit(&mut self, command: ClientCommand<'_>) -> Result<u64, NbdError> {
        self.client.submit(command).map_err(protocol_error)
    }

    /// Sends what is queued.
    pub fn send(&mut self) -> Result<(), NbdError> {
        let output = self.client.take_output();
        Ok(self.stream.write_all(&output)?)
    }

    /// Sends what is queued and a DISC, and closes without waiting for an answer.
    pub fn leave(mut self) -> Result<(), NbdError> {
        self.client.disconnect();
        self.send()
    }

    /// Sends the first `len` bytes of what is queued and forgets the rest.
    pub fn send_part(&mut self, len: usize) -> Result<(), NbdError> {
        let output = self.client.take_output();
        Ok(self.stream.write_all(&output[..len])?)
    }

    fn request(&mut self, command: ClientCommand<'_>) -> Result<Vec<u8>, NbdError> {
        self.submit(command)?;
        Ok(self.success()?.1)
    }

    /// The cookie of the next answer and the data of a read, unless that answer is an error.
    pub fn success(&mut self) -> Result<(u64, Vec<u8>), NbdError> {
        let ClientReply { cookie, result } = self.answer()?;
        let data = result.map_err(|error| NbdError::Failed(error.to_string()))?;
        Ok((cookie, data))
    }

    /// The next answer, to any request.
    pub fn answer(&mut self) -> Result<ClientReply, NbdError> {
        loop {
            if let Some(reply) = self.client.next_reply() {
                return Ok(reply);
            }
            self.exchange()?;
        }
    }

    /// Sends what is queued, then receives what has arrived.
    fn exchange(&mut self) -> Result<(), NbdError> {
        self.send()?;
        let len = self.stream.read(&mut self.buffer)?;
        if len == 0 {
            return Err(NbdError::Closed(Cause::EndOfStream));
        }
        let understood = self.client.handle_bytes(&self.buffer[..len]);
        if understood.is_err() {
            // Says goodbye. It may fail: a server that refused may have closed the connection.
            self.send().ok();
        }
        // Only connections that read much get a large buffer: a test may have thousands.
        if len == self.buffer.len() && len < BUFFER_LEN_MAX {
            self.buffer.resize(2 * len, 0);
        }
        understood.map_err(protocol_error)
    }
}

fn protocol_error(error: impl std::fmt::Display) -> NbdError {
    NbdError::Closed(Cause::Protocol(error.to_string()))
}
