//! Hides the types of a TLS connector.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{AsyncMessage, Client, Config, Error, Socket};

/// A client that has logged in. It works while the stream is polled.
pub(super) type LoggedIn = (Client, BoxStream<'static, Result<AsyncMessage, Error>>);

/// Opens a session with a TLS connector, whose types it hides.
pub(crate) type Dial =
    Arc<dyn Fn(Config) -> BoxFuture<'static, Result<LoggedIn, Error>> + Send + Sync>;

pub(crate) fn dial<T>(tls: T) -> Dial
where
    T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
    T::Stream: Send + 'static,
    T::TlsConnect: Send,
    <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
{
    Arc::new(move |config| {
        let tls = tls.clone();
        Box::pin(async move {
            let (client, mut connection) = config.connect(tls).await?;
            Ok((client, stream::poll_fn(move |cx| connection.poll_message(cx)).boxed()))
        })
    })
}
