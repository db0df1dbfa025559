//! Writes through the client for some time and prints what was acknowledged, for tests that break nodes meanwhile.
//!
//! Usage: soak [--bare] HOST:PORT,HOST:PORT,… SECONDS [PREFIX]. The password is in REDAN_PASSWORD, if there is one. With
//! --bare it uses the generated stub alone, and repeats by itself.
//!
//! On standard output, one line each, written before the next write begins:
//!
//! ```text
//! set KEY          the key PREFIX:N was stored with the value N
//! incr KEY VALUE   the counter PREFIX:counter was incremented by one, and the answer was VALUE
//! pipe KEY VALUE   the counter PREFIX:piped was incremented by one within a pipeline, and the answer was VALUE
//! failed TEXT      a write failed for good; the program goes on
//! ```

mod environment;

use std::{
    env, process,
    time::{Duration, Instant},
};

use futures_util::stream;
use redan_client::{
    Client, Error,
    stubs::kv::{
        Command, IncrementRequest, PipelineRequest, SetRequest, kv_service_client::KvServiceClient, value::Kind,
    },
};
use tonic::{
    Request, Status,
    transport::{Channel, Endpoint},
};

const PIPED: usize = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (options, given): (Vec<_>, Vec<_>) = env::args().skip(1).partition(|word| word == "--bare");
    let [addresses, seconds, rest @ ..] = given.as_slice() else { return Err("usage: soak ADDRESSES SECONDS".into()) };
    let prefix = rest.first().map_or("rust", String::as_str);
    let password = env::var("REDAN_PASSWORD").unwrap_or_default();
    let ends = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
    let mut bare = Bare::new(addresses, &password)?;
    let client = environment::connect(addresses)?.lazy()?;
    let mut number = 0;
    while Instant::now() < ends {
        number += 1;
        let done = if options.is_empty() {
            write(&client, prefix, number).await.map_err(|error| error.to_string())
        } else {
            bare.write(prefix, number).await.map_err(|error| error.to_string())
        };
        if let Err(error) = done {
            println!("failed {}", error.replace('\n', " "));
        }
    }
    Ok(())
}

async fn write(client: &Client, prefix: &str, number: u64) -> Result<(), Error> {
    client.set(format!("{prefix}:{number}"), number.to_string()).await?;
    println!("set {prefix}:{number}");
    println!("incr {prefix}:counter {}", client.increment(format!("{prefix}:counter"), 1).await?);
    let mut pipeline = client.pipeline();
    for _ in 0..PIPED {
        pipeline = pipeline.increment(format!("{prefix}:piped"), 1);
    }
    for result in pipeline.results().await {
        println!("pipe {prefix}:piped {}", result?.integer().unwrap_or_default());
    }
    Ok(())
}

/// The stubs, one of a node; a write goes to the next node until one takes it, with the same request id.
struct Bare {
    stubs: Vec<KvServiceClient<Channel>>,
    password: String,
    ids: u64,
}

impl Bare {
    fn new(addresses: &str, password: &str) -> Result<Self, tonic::transport::Error> {
        let nodes = addresses.split(',').map(|address| Endpoint::from_shared(format!("http://{address}")));
        let stubs = nodes.map(|node| Ok(KvServiceClient::new(node?.connect_lazy()))).collect::<Result<_, _>>()?;
        Ok(Self { stubs, password: password.to_owned(), ids: 0 })
    }

    async fn repeat<T>(
        &mut self,
        call: impl AsyncFn(&mut KvServiceClient<Channel>, &Self, &str) -> Result<T, Status>,
    ) -> Result<T, Status> {
        self.ids += 1;
        let id = format!("{}-{}", process::id(), self.ids);
        let ends = Instant::now() + Duration::from_secs(100);
        loop {
            let mut stub = self.stubs[0].clone();
            let answer = tokio::time::timeout(Duration::from_secs(2), call(&mut stub, self, &id)).await;
            match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
                Err(_) if Instant::now() < ends => {}
                answer => return answer,
            }
            self.stubs.rotate_left(1);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if !self.password.is_empty() {
            let bearer = format!("Bearer {}", self.password).parse().expect("a password in ASCII");
            request.metadata_mut().insert("authorization", bearer);
        }
        request
    }

    async fn write(&mut self, prefix: &str, number: u64) -> Result<(), Status> {
        let key = format!("{prefix}:{number}");
        self.repeat(async |stub, bare, id| {
            let value = number.to_string().into();
            let request = SetRequest { key: key.clone().into(), value, request_id: id.into(), ..Default::default() };
            stub.set(bare.request(request)).await
        })
        .await?;
        println!("set {key}");
        let counter = format!("{prefix}:counter");
        let sum = self
            .repeat(async |stub, bare, id| {
                let key = counter.clone().into();
                let request = IncrementRequest { key, request_id: id.into(), ..Default::default() };
                Ok(stub.increment(bare.request(request)).await?.into_inner().value)
            })
            .await?;
        println!("incr {counter} {sum}");
        let piped = format!("{prefix}:piped");
        let sums = self
            .repeat(async |stub, bare, id| {
                let command = |number| Command {
                    args: vec!["INCR".into(), piped.clone().into()],
                    request_id: format!("{id}-{number}"),
                };
                let commands = (0..PIPED).map(command).collect();
                let batch = PipelineRequest { commands, ..Default::default() };
                let mut responses = stub.pipeline(bare.request(stream::iter([batch]))).await?.into_inner();
                let response = responses.message().await?.unwrap_or_default();
                let sums = response.values.into_iter().map(|value| match value.kind {
                    Some(Kind::Integer(sum)) => Ok(sum),
                    other => Err(Status::unknown(format!("{other:?}"))),
                });
                sums.collect::<Result<Vec<_>, _>>()
            })
            .await?;
        for sum in sums {
            println!("pipe {piped} {sum}");
        }
        Ok(())
    }
}
