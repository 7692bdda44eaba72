//! Runs the shell commands of each page in `docs/` in order, in a sandbox with its own network,
//! processes, `/etc` and `/var/lib`.
//!
//! A command block has `run=NAME` after its language and replaces `@NAME` in the page's script
//! below. A block that no test can run has `needs=WHAT` instead.

use super::docs::{CodeBlock, find_code_block_or_panic, read_code_blocks, write_subscribe_module};
use super::readme::ShellSandbox;

/// Shell prelude that provides the user and directories of the installed package. It answers
/// password prompts, and saves a newly created API key in `$SHOWN`.
const MACHINE_SETUP_SCRIPT: &str = r#"
# In a user namespace, the files of the real root cannot be read or given their owner.
tar -c --ignore-failed-read -C / etc 2>/dev/null | tar -x --no-same-owner
mount --bind etc /etc
mount -t tmpfs none /var/lib
[[ -d /var/backups ]] && mount -t tmpfs none /var/backups || mount -t tmpfs none /var
mkdir -p /etc/tidings
package() {
    echo 'tidings:x:990:990::/var/lib/tidings:/bin/sh' >>/etc/passwd
    echo 'tidings:x:990:' >>/etc/group
    install -d -o tidings -g tidings /var/lib/tidings /var/backups/tidings
    tidings config >/etc/tidings/tidings.toml
    chmod 755 .
    rm bin/tidings && touch bin/tidings && mount --bind "$TIDINGS" bin/tidings
}
tidings() {
    case "$1 ${2-}" in
        "key create") command tidings "$@" >~/shown && SHOWN=$(grep -o 'tk_.*' ~/shown) ;;
        "admin add" | "user add") command tidings "$@" --password-stdin <<<'a long password' ;;
        *) command tidings "$@" ;;
    esac
}
curl() { command curl --silent --show-error --fail-with-body "$@"; }
listens() { within "curl -s -o /dev/null http://127.0.0.1:$1"; }
serves() {
    tidings serve &
    answers 8080/health
}
"#;

/// Every shell block must either be run by a script in this file or be marked with `needs=`.
#[test]
fn every_documented_shell_block_is_run_or_exempt() {
    let scripts = include_str!("pages.rs");
    let shell = read_code_blocks()
        .into_iter()
        .filter(|block| block.language() == "sh");
    for CodeBlock {
        page_path,
        fence_info_string,
        text,
    } in shell.filter(|block| block.page_path != "README.md")
    {
        let has_script = scripts.contains(&format!("\"{page_path}\",\n"));
        let run = has_script && fence_info_string.contains(" run=");
        assert!(
            run || fence_info_string.contains(" needs="),
            "{page_path}: no test runs this block:\n{text}"
        );
    }
}

/// Defines one test per page from a test name, the page's path and its script.
macro_rules! pages {
    ($($name:ident: $page:literal, $script:literal;)+) => {$(
        #[test]
        fn $name() {
            run_doc_page_script($page, $script);
        }
    )+};
}

pages! {
    admin_page_commands: "docs/admin.md",
        r#"
        serves
        @admin
        "#;
    auth_page_commands: "docs/auth.md",
        r#"
        cat >tidings.toml <<'END'
@settings
END
        { @serve
        } &
        answers 8080/health
        cat >sign.mjs <<'END'
@sign
END
        cat >client.mjs <<'END'
@client
END
        { @connect
        } >printed &
        within "grep -q gemini printed"
        @emit
        within "grep -q changed printed"
        diff - printed <<'END'
@output
END
        "#;
    login_page_commands: "docs/examples/login-page.md",
        r#"
        { @serve
        } &
        answers 3000/
        serves
        @user
        ends $!
        { @node
        } &
        answers 8080/health
        "#;
    cluster_page_commands: "docs/cluster.md",
        r#"
        @key
        cat >tidings.toml <<END
@settings
END
        tidings check --config tidings.toml
        serves # as a reader of the quick start may still have it
        @one-machine
        [[ $(tidings cluster status --data-dir ./data-1 | grep -c ready) == 3 ]]
        "#;
    configuration_page_commands: "docs/configuration.md",
        r#"
        { @settings
        } &
        answers 8080/health
        "#;
    emitters_page_commands: "docs/emitters.md",
        r#"
        cat >tidings.toml <<END
@settings
END
        export TIDINGS_CONFIG=tidings.toml
        serves
        @key
        @redis
        ln -s "$PACKAGES" node_modules
        node -e 'new (require("ioredis"))(process.env.REDIS_URL).ping().then(() => process.exit())'
        "#;
    examples_page_commands: "docs/examples/README.md",
        r#"
        cat >tidings.toml <<END
@channel
END
        export TIDINGS_CONFIG=tidings.toml TIDINGS_API_KEY=choose-a-key-of-yours
        serves
        { @backend
        } >replies
        cat >chat.mjs <<'END'
@member
END
        npm install socket.io-client
        SESSION_ID=$(grep -o '"sessionID":"[^"]*' replies | cut -d '"' -f 4) node chat.mjs >printed &
        within "grep -q 'ann: hello' printed"
        "#;
    exchange_page_commands: "docs/exchange.md",
        r#"
        tidings-trader exchange &
        listens 8090
        @prices
        @splits
        @fees
        @hours
        @outside
        @schwab
        @faults
        "#;
    http_api_page_commands: "docs/http-api.md",
        r#"
        serves
        @key
        @emit
        @stream
        "#;
    installing_page_commands: "docs/installing.md",
        r#"
        package
        live=/etc/letsencrypt/live/live.example.com
        hooks=/etc/letsencrypt/renewal-hooks/deploy
        mkdir -p $live $hooks
        echo certificate | tee $live/fullchain.pem >$live/privkey.pem
        cat >$hooks/tidings <<'END'
@certbot-hook
END
        @certbot
        runuser -u tidings -- cat /etc/tidings/tls/cert.pem /etc/tidings/tls/key.pem
        @credstore
        "#;
    mongodb_page_commands: "docs/mongodb.md",
        r#"
        mkdir db
        "$MONGOD" --dbpath db --bind_ip 127.0.0.1 >log &
        export DATABASE_URL=mongodb://127.0.0.1/app TIDINGS_MONGODB__TIMEOUT=15s
        within "grep -q 'Waiting for connections' log"
        @migrate
        "#;
    moving_page_commands: "docs/moving.md",
        r#"
        cat >npm-override.json <<'END'
@npm-override
END
        cat >npm-install.sh <<'END'
@npm-install
END
        cat >pnpm-override.yaml <<'END'
@pnpm-override
END
        cat >pnpm-install.sh <<'END'
@pnpm-install
END
        cat >check.sh <<'END'
@check
END
        # The first directory in PATH has the stub for npm.
        PATH=${PATH#*:} node "$PACKAGES/../clients/link/override.mjs"
        @chat
        node -e 'require("@tidings/socket.io"); require("express")'
        "#;
    operations_page_commands: "docs/operations.md",
        r#"
        package
        cd /
        systemctl() {
            case $1 in
                start)
                    runuser -u tidings -- env TIDINGS_CONFIG=/etc/tidings/tidings.toml tidings serve &
                    node=$!
                    answers 8080/health
                    ;;
                stop) ends $node ;;
            esac
        }
        systemctl start tidings
        @key
        @metrics
        @backup
        @restore
        "#;
    sse_page_commands: "docs/sse.md",
        r#"
        export TIDINGS_API_KEY=choose-a-key-of-yours
        serves
        @login
        @message
        @done
        "#;
    tenants_page_commands: "docs/tenants.md",
        r#"
        cat >tidings.toml <<'END'
@settings
END
        { @serve
        } &
        answers 8080/health
        cat >backend.mjs <<'END'
@backend
END
        { @start
        } &
        listens 3000
        cat >client.mjs <<'END'
@client
END
        { @chat
        } >printed
        diff - printed <<'END'
@output
END
        @remove
        "#;
    trading_page_commands: "docs/trading.md",
        r#"
        serves
        tidings key create trader --scope emit
        cat >trader.toml <<END
@settings
END
        @exchange
        listens 8090
        @serve
        listens 8082
        @order
        cp trader.toml /etc/tidings-trader.toml
        @flatten
        "#;
    trouble_page_commands: "docs/trouble.md",
        r#"
        package
        cd /
        @doctor
        "#;
}

#[test]
fn commands_in_hooks_documentation_succeed() {
    let server = find_code_block_or_panic("test", "hook-express").text;
    run_doc_page_script(
        "docs/hooks.md",
        &format!(
            r#"
            cat >hook.mjs <<'END'
{server}
END
            {{ @server
            }} &
            listens 3000
            "#
        ),
    );
}

/// Replaces each `@NAME` in `script` with the page's block of that name, and runs the result.
fn run_doc_page_script(page: &str, script: &str) {
    let mut remaining = script.to_owned();
    let mut expanded = MACHINE_SETUP_SCRIPT.to_owned();
    for block in read_code_blocks()
        .iter()
        .filter(|block| block.page_path == page)
    {
        let Some(name) = block.attribute_value("run") else {
            continue;
        };
        let Some((before, after)) = remaining.split_once(&format!("@{name}\n")) else {
            panic!("{page}: block {name} is missing from the script or out of order");
        };
        expanded += before;
        expanded += &substitute_placeholders(&block.text);
        remaining = after.to_owned();
    }
    let sandbox = ShellSandbox::new();
    write_subscribe_module(sandbox.home_path());
    let output = sandbox.run_script(&(expanded + &remaining));
    assert!(!output.contains("\"error\""), "{output}");
}

/// Replaces abbreviated values such as `tk_…` with `$SHOWN`.
fn substitute_placeholders(text: &str) -> String {
    let mut parts: Vec<_> = text.split('…').collect();
    let last = parts.pop().unwrap_or_default();
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    let parts = parts.iter().map(|part| part.trim_end_matches(is_part));
    parts
        .flat_map(|part| [part, "$SHOWN"])
        .chain([last])
        .collect()
}
