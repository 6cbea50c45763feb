//! The HTTP client of the checks. It speaks HTTP/1.0, so that no response is chunked.

use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) struct Client {
    pub(crate) server: SocketAddr,
    pub(crate) login: String,
}

/// A request that has been sent. Dropping it disconnects.
pub(crate) struct Sent(TcpStream);

impl Client {
    pub(crate) async fn log_in(server: SocketAddr, tenant: &str) -> Self {
        let anonymous = Self { server, login: String::new() };
        let (status, login) = anonymous.send("POST /login", "", tenant).await.response().await;
        assert_eq!(status, 200);
        Self { server, login }
    }

    pub(crate) async fn pay(&self, key: &str) -> Sent {
        self.send("POST /pay", key, "two books").await
    }

    pub(crate) async fn send(&self, target: &str, key: &str, body: &str) -> Sent {
        let mut request = self.send_head(target, key, body.len()).await;
        request.write(body).await;
        request
    }

    /// Starts a request whose body has `length` bytes.
    pub(crate) async fn send_head(&self, target: &str, key: &str, length: usize) -> Sent {
        let mut request = Sent(TcpStream::connect(self.server).await.expect("the server listens"));
        let headers = format!("login: {}\r\nidempotency-key: {key}", self.login);
        let head = format!("{target} HTTP/1.0\r\n{headers}\r\ncontent-length: {length}\r\n\r\n");
        request.write(&head).await;
        request
    }
}

impl Sent {
    pub(crate) async fn write(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.expect("the connection is open");
    }

    /// Waits for the first byte of the response.
    pub(crate) async fn response_started(&self) {
        self.0.peek(&mut [0]).await.expect("the connection is open");
    }

    /// Returns the status and the body of the response.
    pub(crate) async fn response(self) -> (u16, String) {
        let (head, body) = self.head_and_body().await;
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        (status.expect("a response has a status"), body)
    }

    /// Reads until the server closes the connection.
    pub(crate) async fn head_and_body(mut self) -> (String, String) {
        let mut text = String::new();
        self.0.read_to_string(&mut text).await.expect("the connection is open");
        let (head, body) = text.split_once("\r\n\r\n").expect("a response has a head");
        (head.to_owned(), body.to_owned())
    }

    /// Waits until the server closes or resets the connection.
    pub(crate) async fn closed(mut self) {
        _ = self.0.read_to_end(&mut Vec::new()).await;
    }
}
