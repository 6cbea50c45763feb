//! `std::sync::mpsc` with boxed messages, so that the channel is compiled once instead of once per message type.

use std::any::Any;
use std::iter;
use std::marker::PhantomData;
use std::sync::mpsc::{self, RecvError, RecvTimeoutError, SendError, TryRecvError};
use std::time::Duration;

type Message = Box<dyn Any + Send>;

pub struct Sender<T>(mpsc::Sender<Message>, PhantomData<fn(T)>);

pub struct Receiver<T>(mpsc::Receiver<Message>, PhantomData<fn() -> T>);

pub fn channel<T: Send + 'static>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    (Sender(sender, PhantomData), Receiver(receiver, PhantomData))
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<T: Send + 'static> Sender<T> {
    /// Sends a message, or drops it if the receiver is gone.
    pub fn send(&self, message: T) -> Result<(), SendError<()>> {
        self.0.send(Box::new(message)).or(Err(SendError(())))
    }
}

impl<T: 'static> Receiver<T> {
    pub fn recv(&self) -> Result<T, RecvError> {
        Ok(unbox(self.0.recv()?))
    }

    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        Ok(unbox(self.0.try_recv()?))
    }

    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        Ok(unbox(self.0.recv_timeout(timeout)?))
    }

    pub fn iter(&self) -> impl Iterator<Item = T> {
        iter::from_fn(|| self.recv().ok())
    }

    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        iter::from_fn(|| self.try_recv().ok())
    }
}

fn unbox<T: 'static>(message: Message) -> T {
    *message.downcast().expect("the sender has the same message type")
}
