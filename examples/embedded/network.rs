//! Implements the Raft transport. Each TCP connection carries one JSON request and one JSON response, and each message
//! ends when its sender closes that direction of the stream.

use std::io;

use openraft::{
    BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, StreamAppendError,
        VoteRequest, VoteResponse,
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use super::store::{KeyValue, Raft, Snapshot, SnapshotMeta, State, Vote};

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Append(AppendEntriesRequest<KeyValue>),
    Vote(VoteRequest<KeyValue>),
    Snapshot {
        vote: Vote,
        meta: SnapshotMeta,
        state: State,
    },
}

/// Serves requests from the other Raft nodes until the listener fails.
pub(crate) async fn serve(listener: TcpListener, raft: Raft) -> io::Result<()> {
    let mut open = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await?;
        open.spawn(handle_connection(stream, raft.clone()));
        // Reap finished tasks and ignore their errors: the sender retries a failed request.
        while open.try_join_next().is_some() {}
    }
}

async fn handle_connection(mut stream: TcpStream, raft: Raft) -> io::Result<()> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await?;
    // A node that has stopped closes the connection without a reply, and so counts as unreachable.
    let reply = match serde_json::from_slice(&bytes)? {
        // Of the two types for a rejection, only `StreamAppendError` can be serialised.
        Request::Append(request) => {
            let reply = raft.append_entries(request).await;
            encode(reply.map(|result| result.map_err(StreamAppendError::from)))?
        }
        Request::Vote(request) => encode(raft.vote(request).await)?,
        Request::Snapshot { vote, meta, state } => {
            let snapshot = Snapshot {
                meta,
                snapshot: state,
            };
            encode(raft.install_full_snapshot(vote, snapshot).await)?
        }
    };
    stream.write_all(&reply).await
}

fn encode(reply: Result<impl Serialize, impl ToString>) -> io::Result<Vec<u8>> {
    let reply = reply.map_err(|error| io::Error::other(error.to_string()))?;
    Ok(serde_json::to_vec(&reply)?)
}

/// Factory for clients of the other Raft nodes.
pub(crate) struct Network;

impl RaftNetworkFactory<KeyValue> for Network {
    type Network = Remote;

    async fn new_client(&mut self, _target: u16, node: &BasicNode) -> Remote {
        Remote {
            addr: node.addr.clone(),
        }
    }
}

/// A client for one remote Raft node.
pub(crate) struct Remote {
    addr: String,
}

impl Remote {
    async fn call<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<T, Unreachable<KeyValue>> {
        self.exchange(request)
            .await
            .map_err(|error| Unreachable::new(&error))
    }

    async fn exchange<T: DeserializeOwned>(&self, request: &Request) -> io::Result<T> {
        let mut stream = TcpStream::connect(&self.addr).await?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        stream.shutdown().await?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await?;
        Ok(serde_json::from_slice(&bytes)?)
    }
}

impl RaftNetworkV2<KeyValue> for Remote {
    type SnapshotData = State;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<KeyValue>,
        _option: RPCOption,
    ) -> Result<AppendResult<KeyValue>, RPCError<KeyValue>> {
        let reply: Result<_, StreamAppendError<KeyValue>> =
            self.call(&Request::Append(request)).await?;
        Ok(reply.map_err(AppendError::from))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<KeyValue>,
        _option: RPCOption,
    ) -> Result<VoteResponse<KeyValue>, RPCError<KeyValue>> {
        Ok(self.call(&Request::Vote(request)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        Snapshot {
            meta,
            snapshot: state,
        }: Snapshot,
        cancelled: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<KeyValue>, StreamingError<KeyValue>> {
        let request = Request::Snapshot { vote, meta, state };
        tokio::select! {
            closed = cancelled => Err(closed.into()),
            reply = self.call(&request) => Ok(reply?),
        }
    }
}
