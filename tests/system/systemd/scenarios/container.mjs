// The manual's container drains when the machine shuts down, and returns after the reboot.
import assert from "node:assert/strict";
import { block } from "../manual.mjs";
import { Api } from "../services.mjs";

/** Replaces `podman build`, which needs a registry and a compiler, with an import of the built program. */
const IMPORT_INSTEAD_OF_BUILD = `podman() {
  [[ $1 == build ]] || { command podman "$@"; return; }
  install -D target/release/tidings image/usr/bin/tidings
  install -d -o 8080 -g 8080 -m 700 image/var/lib/tidings
  ldd target/release/tidings | grep -o '/[^ ]*' | xargs --no-run-if-empty cp --parents --target-directory image
  tar -cf image.tar -C image .
  mapfile -t changes < <(sed -nE 's/^(ENTRYPOINT|CMD|STOPSIGNAL) /--change=&/p' packaging/Containerfile)
  command podman import --quiet --change 'USER 8080:8080' "\${changes[@]}" image.tar tidings
}
`;

export default async function (vm) {
  const node = new Api(vm, 8080);
  await vm.run(IMPORT_INSTEAD_OF_BUILD + block("podman"));
  await node.waitUntilHealthy();
  await vm.run("podman exec tidings /usr/bin/tidings key create shop --scope emit");
  await vm.reboot();
  await node.waitUntilHealthy();
  assert.match(await vm.run("podman exec tidings /usr/bin/tidings key list"), /shop/);
  assert.match(await vm.run("podman logs tidings"), /drained cleanly/);
}
