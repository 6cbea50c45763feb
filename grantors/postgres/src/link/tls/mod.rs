//! Built-in TLS, configured by the connection string: rustls, the platform's library, or one after the other.

#[cfg(feature = "native-tls")]
mod native;
#[cfg(feature = "rustls")]
mod rustls;

use std::error::Error;
use std::future::{Ready, ready};
use std::io;
use std::path::Path;

use rustls_pki_types::pem::PemObject;
use tokio_postgres::Socket;
use tokio_postgres::tls::{MakeTlsConnect, NoTlsStream, TlsConnect};

use super::dial::{Dial, dial};
use super::settings::{SslMode, Tls};

type Library = fn(&Tls) -> Result<Dial, Box<dyn Error>>;

/// In the order in which they are tried. Each verifies the server by the same settings.
const LIBRARIES: &[Library] = &[
    #[cfg(feature = "rustls")]
    rustls::connector,
    #[cfg(feature = "native-tls")]
    native::connector,
];

/// Returns a connector for each library. Reads the files anew, as certificates get rotated.
pub(super) fn connectors(tls: &Tls) -> impl Iterator<Item = Dial> {
    LIBRARIES.iter().map(|library| {
        let lacks_roots = tls.mode == SslMode::VerifyCa && tls.roots.is_none();
        let connector = if lacks_roots {
            Err("sslmode=verify-ca needs sslrootcert".into())
        } else {
            library(tls)
        };
        connector.unwrap_or_else(|error| dial(Unusable(error.to_string())))
    })
}

/// Fails the handshake with the reason why there is no connector. As in libpq, the files then matter only if the server
/// accepts TLS.
#[derive(Clone)]
struct Unusable(String);

impl MakeTlsConnect<Socket> for Unusable {
    type Stream = NoTlsStream;
    type TlsConnect = Self;
    type Error = io::Error;

    fn make_tls_connect(&mut self, _: &str) -> io::Result<Self> {
        Ok(self.clone())
    }
}

impl TlsConnect<Socket> for Unusable {
    type Stream = NoTlsStream;
    type Error = io::Error;
    type Future = Ready<io::Result<NoTlsStream>>;

    fn connect(self, _: Socket) -> Self::Future {
        ready(Err(io::Error::new(io::ErrorKind::InvalidInput, self.0)))
    }
}

/// Returns a file's contents. As in OpenSSL, PEM may have byte order marks, and blanks at the ends of lines.
fn read(parameter: &str, path: &Path) -> Result<Vec<u8>, String> {
    let file = std::fs::read(path)
        .map_err(|error| format!("cannot read {parameter} {}: {error}", path.display()))?;
    if !file.windows(10).any(|it| it == b"-----BEGIN") {
        return Ok(file);
    }
    let lines = file.split(|byte| *byte == b'\n');
    let lines = lines.map(|line| line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line).trim_ascii());
    Ok(lines.collect::<Vec<_>>().join(&b'\n'))
}

/// Returns the items of a PEM file, at least one.
fn read_pem<T: PemObject>(parameter: &str, path: &Path) -> Result<Vec<T>, String> {
    // The parser's errors quote the file, which may be a key.
    let items = T::pem_slice_iter(&read(parameter, path)?).collect::<Result<Vec<_>, _>>().ok();
    items.filter(|items| !items.is_empty()).ok_or_else(|| {
        format!("cannot read {parameter} {}: expected unencrypted PEM", path.display())
    })
}
