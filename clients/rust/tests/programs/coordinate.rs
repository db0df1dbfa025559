//! Watches, and takes a lock again and again, for tests that break nodes meanwhile.
//!
//! Usage: coordinate HOST:PORT,HOST:PORT,… SECONDS NAME. What it prints is in clients/tests/soaks.py.

mod environment;

use std::{
    env,
    time::{Duration, Instant},
};

use redan_client::{Bytes, Client, Command, Error, Keys};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, addresses, seconds, name] =
        env::args().collect::<Vec<_>>().try_into().map_err(|_| "usage: coordinate ADDRESSES SECONDS NAME")?;
    let ends = Instant::now() + Duration::from_secs_f64(seconds.parse()?);
    let client = environment::connect(&addresses)?.await?;
    let watching = watch(client.clone(), name.clone());
    tokio::spawn(async { watching.await.unwrap_or_else(|error| println!("failed {error}")) });
    while Instant::now() < ends {
        if let Err(error) = write(&client, &name).await {
            println!("failed {}", error.to_string().replace('\n', " "));
        }
    }
    Ok(())
}

/// Tells of all changes of the keys of this program.
async fn watch(client: Client, name: String) -> Result<(), Error> {
    let mut changes = client.watch(Keys::prefix(format!("{name}:"))).await?;
    println!("watching");
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    while let Some(change) = changes.next().await {
        let change = change?;
        println!("event {} {}", text(&change.key), text(&change.value.unwrap_or_default()));
    }
    Ok(())
}

/// Writes once under the lock.
async fn write(client: &Client, name: &str) -> Result<(), Error> {
    let lock = client.lock("soak").ttl(Duration::from_secs(20)).await?;
    let guarded = client.transaction().expect_lock("soak", lock.token());
    let guarded = guarded.success(Command::new("RPUSH").arg("soak:tokens").text(lock.token()));
    let mut done = guarded.success(["INCR", &format!("{name}:counter")]).await?;
    match done.results.pop() {
        Some(result) => println!("lock {} {}", lock.token(), result?.integer().unwrap_or_default()),
        None => println!("lock {} lost", lock.token()),
    }
    lock.release().await
}
