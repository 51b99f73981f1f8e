//! A backend that refuses every change, whatever the credentials allow.

use std::sync::Arc;

use bytes::Bytes;
use chronik_providers::async_trait;

use super::backend::{Backend, Chunks, Entry, Failure, Folder, Writer};

#[derive(Debug, Clone)]
pub(super) struct ReadOnly(pub(super) Arc<dyn Backend>);

#[async_trait]
impl Backend for ReadOnly {
    async fn names(&self) -> Result<Vec<String>, Failure> {
        self.0.names().await
    }

    async fn list(&self, folder: Folder, after: Option<&str>) -> Result<Vec<Entry>, Failure> {
        self.0.list(folder, after).await
    }

    async fn open(&self, folder: Folder, name: &str) -> Result<(u64, Chunks<'static>), Failure> {
        self.0.open(folder, name).await
    }

    async fn open_root(&self) -> Result<(Entry, Chunks<'static>), Failure> {
        self.0.open_root().await
    }

    async fn create(&self, _: Folder, _: &str, _: Bytes) -> Result<bool, Failure> {
        refuse()
    }

    async fn delete(&self, _: Folder, _: &str) -> Result<(), Failure> {
        refuse()
    }

    fn writer(&self, _: &str, _: &str) -> Box<dyn Writer> {
        Box::new(self.clone())
    }

    async fn abort(&self, _: &str, _: &str) -> Result<(), Failure> {
        refuse()
    }
}

#[async_trait]
impl Writer for ReadOnly {
    async fn write(&mut self, _: Bytes) -> Result<(), Failure> {
        refuse()
    }

    async fn finish(&mut self, _: Bytes) -> Result<(), Failure> {
        refuse()
    }
}

fn refuse<T>() -> Result<T, Failure> {
    Err(Failure::Other(
        "the source of a restore is read-only".to_owned(),
    ))
}
