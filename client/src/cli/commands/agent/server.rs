//! Accepts local connections, and hands each request to Tiebeam or to Consul.

use super::callers::{self, Users};
use super::nodes::Nodes;
use super::routes::{Call, Product, TXN};
use super::{Answer, refusal, warn};
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use http::header::{CONNECTION, HOST};
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::{Resource, Rlimit};
use std::convert::Infallible;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_proto::limits::CALL_BYTES_MAX;
use tiebeam_proto::report::chain;
use tokio::net::TcpListener;

/// Health checks call it without a token, as any user.
const LEADER: &str = "/v1/status/leader";
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Consul's logs and snapshots are streamed.
type Body = Either<Incoming, Full<Bytes>>;

pub(super) struct Server {
    nodes: Nodes,
    users: Users,
    consul: Option<(Authority, legacy::Client<HttpConnector, Body>)>,
    keep: Vec<String>,
}

pub(super) fn listen(address: SocketAddr, users: &Users) -> Result<TcpListener, CliError> {
    let failed = |what: &str, error: std::io::Error, hint: &str| CliError::Failed {
        message: format!("cannot {what} {address}: {error}"),
        hint: Some(hint.to_owned()),
    };
    let bind = || {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    let listener = bind().map_err(|error| {
        failed("listen on", error, "if Consul has this port, give it another by -http-port")
    })?;
    let try_lookup = || {
        let own = TcpStream::connect(listener.local_addr()?)?;
        callers::owner(own.local_addr()?, own.peer_addr()?)
    };
    if let Users::Only(_) = users {
        try_lookup().map_err(|error| {
            failed("tell the users who call", error, "allow AF_NETLINK, or give --users all")
        })?;
    }
    Ok(listener)
}

async fn whole(body: Incoming) -> Result<Bytes, Answer> {
    let read = Limited::new(body, CALL_BYTES_MAX).collect().await;
    let text = || format!("this is too large, or was cut off: the limit is {CALL_BYTES_MAX} bytes");
    read.map(|it| it.to_bytes()).map_err(|_| refusal(StatusCode::PAYLOAD_TOO_LARGE, text()))
}

impl Server {
    pub fn new(nodes: Nodes, users: Users, consul: Option<Authority>, keep: Vec<String>) -> Server {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = legacy::Client::builder(TokioExecutor::new()).build(connector);
        Server { nodes, users, consul: consul.map(|it| (it, client)), keep }
    }

    pub async fn serve(self, listeners: Vec<TcpListener>) -> Result<CliExitStatus, CliError> {
        // Each watched key takes a connection.
        let most = rustix::process::getrlimit(Resource::Nofile).maximum;
        let _ =
            rustix::process::setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
        let server = Arc::new(self);
        for listener in listeners {
            tokio::spawn(server.clone().accept(listener));
        }
        server.nodes.keep_in_touch().await
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(self.clone().converse(stream))),
                Err(error) => {
                    warn(format!("cannot accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn converse(self: Arc<Self>, stream: tokio::net::TcpStream) {
        let _ = stream.set_nodelay(true);
        let objection = self.users.objection(&stream).await;
        let (server, objection) = (&*self, objection.as_deref());
        let service = hyper::service::service_fn(move |request| async move {
            let answer = server.answer(request, objection).await;
            Ok::<_, Infallible>(
                answer.unwrap_or_else(|it| it.map(|body| Either::Right(body.into()))),
            )
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        // Some clients look for `X-Consul-Index` in this spelling.
        http.title_case_headers(true);
        let _ = http.serve_connection(TokioIo::new(stream), service).await;
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        objection: Option<&str>,
    ) -> Result<Response<Body>, Answer> {
        let (parts, body) = request.into_parts();
        if callers::may_be_web_page(&parts.headers) {
            let text = "tiebeam agent serves no web page, and only localhost or a loopback address";
            return Err(refusal(StatusCode::FORBIDDEN, text));
        }
        let call = Call::new(parts);
        if !call.path.starts_with("/v1/") {
            return Err(refusal(StatusCode::NOT_FOUND, "tiebeam agent serves only /v1/"));
        }
        let (body, steps) = match call.path == TXN {
            true => whole(body).await.map(|it| (Either::Right(Full::new(it.clone())), it))?,
            false => (Either::Left(body), Bytes::new()),
        };
        if let Some((address, client)) = &self.consul
            && call
                .product(&self.keep, &steps)
                .map_err(|why| refusal(StatusCode::BAD_REQUEST, why))?
                == Product::Consul
        {
            return pass_on(address, client, call, body).await;
        }
        if let Some(why) = objection.filter(|_| call.own_login.is_none() && call.path != LEADER) {
            return Err(refusal(StatusCode::FORBIDDEN, why));
        }
        let answer = match body {
            _ if call.method == Method::GET => self.nodes.read(&call).await,
            Either::Left(body) => self.nodes.write(&call, &whole(body).await?).await,
            Either::Right(_) => self.nodes.write(&call, &steps).await,
        };
        let mut answer = answer.map(|body| Either::Right(body.into()));
        *answer.version_mut() = http::Version::HTTP_11;
        Ok(answer)
    }
}

async fn pass_on(
    address: &Authority,
    client: &legacy::Client<HttpConnector, Body>,
    call: Call,
    body: Body,
) -> Result<Response<Body>, Answer> {
    let failure = |why: String| {
        refusal(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("Consul at {address} does not answer: {why}"),
        )
    };
    let request = Request::builder().uri(format!("http://{address}{}", call.target(&[], &[])));
    let mut request =
        request.method(call.method).body(body).map_err(|it| failure(it.to_string()))?;
    *request.headers_mut() = call.headers;
    request.headers_mut().remove(HOST);
    request.headers_mut().remove(CONNECTION);
    let answer = client.request(request).await.map_err(|error| failure(chain(&error)))?;
    Ok(answer.map(Either::Left))
}
