//! The test harness's network emulator as a program, for `bench/run network` and the chaos test.
//!
//! `tidings-network SEED` runs until its input ends, and answers each line with one line:
//!
//! | command | effect | answer |
//! |---|---|---|
//! | `add NAME LISTEN ADVERTISE` | adds a node; port 0 picks a free one | the advertised address |
//! | `addresses NAME ADDRESS...` | replaces the addresses at which a node is reached | `ok` |
//! | `shape RTT_MS LOSS MBIT` | sets all links; 0 Mbit/s is unlimited | `ok` |
//! | `disconnect NAME`, `reconnect NAME` | starts or ends a node's outage | `ok` |
//! | `bytes` | | the bytes that all nodes have sent |

// Not imported from `tidings-harness`, whose other dependencies would slow every release build.
#[path = "../../tests/harness/src/network.rs"]
pub mod network;

use std::io::{self, Write};

use anyhow::{Context, Result, bail};
use network::{EmulatedNetwork, LinkProfile};

fn main() -> Result<()> {
    let seed = std::env::args().nth(1).and_then(|it| it.parse().ok());
    let network = EmulatedNetwork::start(&[], seed.context("usage: tidings-network SEED")?);
    for line in io::stdin().lines() {
        let line = line?;
        let answer = execute(&network, &line).with_context(|| format!("failed to run {line:?}"))?;
        writeln!(io::stdout(), "{answer}")?;
    }
    Ok(())
}

fn execute(network: &EmulatedNetwork, line: &str) -> Result<String> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["add", name, listen, advertise] => {
            network.add_node(name, listen.parse()?, advertise.parse()?);
            return Ok(network.advertised_address(name).to_string());
        }
        ["shape", rtt_ms, loss, mbit] => network.set_all_links(
            LinkProfile::default()
                .with_rtt_ms(rtt_ms.parse()?)
                .with_loss(loss.parse()?)
                .with_mbit(mbit.parse()?),
        ),
        ["addresses", name, ref addresses @ ..] => {
            let addresses: Result<Vec<_>, _> = addresses.iter().map(|it| it.parse()).collect();
            network.set_addresses(name, &addresses?);
        }
        ["disconnect", name] => network.disconnect(name),
        ["reconnect", name] => network.reconnect(name),
        ["bytes"] => return Ok(network.total_traffic().bytes.to_string()),
        _ => bail!(
            "expected add, addresses, shape, disconnect, reconnect or bytes, with its arguments"
        ),
    }
    Ok("ok".to_owned())
}
