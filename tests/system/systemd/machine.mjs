// A virtual machine under QEMU's software emulation. Its only connections are to and from the test's own ports.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import { until } from "../../clients/lib/check.mjs";

/** Limit for any wait. It only ends a test that hangs. */
export const TIMEOUT_MS = 300_000;
/** Port at which the guest reaches the simulated exchange on the host. */
export const EXCHANGE_PORT = 8091;
const GUEST_PORTS = [443, 8080, 8081, 8082];
const KERNEL_OPTIONS = [
  "root=/dev/vda rootfstype=ext4 rw console=ttyS0 quiet panic=-1",
  // These only save time under emulation.
  "mitigations=off no_timer_check tsc=reliable cryptomgr.notests init_on_alloc=0 audit=0 norandmaps acpi=off",
].join(" ");

export const eventually = (what, probe) => until(what, probe, TIMEOUT_MS, 200);
export const quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;

/** Maps each of `ports` to an unused port of the host. */
async function assignHostPorts(ports) {
  const servers = ports.map(() => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const assigned = new Map(ports.map((port, index) => [port, servers[index].address().port]));
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return assigned;
}

export class Machine {
  #qemu;
  #exited;
  #hostPorts;
  /** Requests that the guest's agent has not answered, oldest first. */
  #pending = [];
  #cleanups = [];

  /** `image` comes from build-image, `packages` from build-packages, and `packageDisk` holds a copy of those. */
  constructor({ image, packages, packageDisk, dir }) {
    Object.assign(this, { image, packages, packageDisk, dir });
    fs.rmSync(dir, { recursive: true, force: true });
    fs.mkdirSync(dir, { recursive: true });
    execFileSync("cp", ["--sparse=always", "--reflink=auto", `${image}/disk`, dir]);
  }

  /** Returns the host's address that corresponds to a port of the guest. */
  address(port) {
    return `127.0.0.1:${this.#hostPorts.get(port)}`;
  }

  async boot() {
    this.#hostPorts ??= await assignHostPorts([...GUEST_PORTS, EXCHANGE_PORT]);
    this.#log("boot");
    const qemu = (this.#qemu = spawn("qemu-system-x86_64", this.#qemuOptions()));
    let unparsed = "";
    qemu.stdout.setEncoding("utf8").on("data", (text) => {
      const responses = (unparsed + text).split("\0");
      unparsed = responses.pop();
      for (const response of responses) this.#pending.shift().resolve(response);
    });
    qemu.stderr.on("data", (text) => this.#log(text));
    for (const source of [qemu, qemu.stdin]) source.on("error", (error) => this.#log(error.message));
    this.#exited = new Promise((resolve) => qemu.on("close", resolve)).then(() => {
      this.#qemu = undefined;
      for (const { reject } of this.#pending.splice(0)) reject(new Error("the machine is off"));
    });
    await this.#nextResponse("boot");
  }

  #qemuOptions() {
    const network = [
      "user,id=net,restrict=on,ipv6=off",
      ...GUEST_PORTS.map((port) => `hostfwd=tcp:${this.address(port)}-:${port}`),
      `guestfwd=tcp:10.0.2.100:${EXCHANGE_PORT}-cmd:socat - TCP:${this.address(EXCHANGE_PORT)}`,
    ];
    return [
      ["-accel", "tcg", "-cpu", "Westmere,+rdrand", "-m", "1024", "-nodefaults", "-display", "none", "-no-reboot"],
      ["-kernel", `${this.image}/kernel`, "-initrd", `${this.image}/initrd`, "-append", KERNEL_OPTIONS],
      // The host's page cache outlives QEMU, so the host need not flush it.
      ["-drive", `file=${this.dir}/disk,format=raw,if=virtio,cache=unsafe`],
      ["-drive", `file=${this.packageDisk},format=raw,if=virtio,readonly=on`],
      ["-netdev", network.join(), "-device", "virtio-net-pci,netdev=net,romfile="],
      ["-chardev", "stdio,id=agent", "-device", "virtio-serial-pci,max_ports=2"],
      ["-device", "virtserialport,chardev=agent", "-serial", `file:${this.dir}/console.log`],
    ].flat();
  }

  #nextResponse(what) {
    let timer;
    return new Promise((resolve, reject) => {
      this.#pending.push({ resolve, reject });
      timer = setTimeout(() => reject(new Error(`timed out: ${what}`)), TIMEOUT_MS);
    }).finally(() => clearTimeout(timer));
  }

  #log(text) {
    fs.appendFileSync(`${this.dir}/commands.log`, `${new Date().toISOString()} ${text}\n`);
  }

  /** Runs a script as root with `bash -e`, and returns its exit code and output. */
  async attempt(script) {
    assert.ok(this.#qemu, "the machine is off");
    this.#log(`$ ${script}`);
    this.#qemu.stdin.write(`${script}\0`);
    const [, code, output] = (await this.#nextResponse(script)).match(/^(\d+) (.*)$/s);
    this.#log(`exit code ${code}\n${output}`);
    return { code: Number(code), output };
  }

  /** Returns the output of a script that must succeed. */
  async run(script) {
    const { code, output } = await this.attempt(script);
    assert.equal(code, 0, `exit code ${code} from: ${script}\n${output}`);
    return output;
  }

  /** Returns the output of a command that must fail. */
  async runFailing(command) {
    const { code, output } = await this.attempt(command);
    assert.notEqual(code, 0, `expected a failure of: ${command}\n${output}`);
    return output;
  }

  /** Repeats a command until it succeeds. */
  async waitFor(command) {
    await until(command, async () => (await this.attempt(command)).code === 0, TIMEOUT_MS, 1000);
  }

  /** Replaces a file's content. An existing file keeps its owner and mode. */
  async write(path, text) {
    await this.run(`file=${quote(path)}; mkdir -p "$(dirname "$file")"; printf %s ${quote(text)} >"$file"`);
  }

  async append(path, text) {
    await this.run(`printf '%s\\n' ${quote(text)} >>${quote(path)}`);
  }

  /** Has the effect of `systemctl edit`, which needs a terminal. */
  async editUnit(unit, text) {
    await this.write(`/etc/systemd/system/${unit}.d/override.conf`, `${text}\n`);
    await this.run("systemctl daemon-reload");
  }

  property(unit, name) {
    return this.run(`systemctl show -P ${name} ${unit}`);
  }

  /** Returns the messages of this boot. */
  journal(options) {
    return this.run(`journalctl --sync; journalctl --quiet --boot --output cat ${options}`);
  }

  async reboot() {
    // The shutdown may end the agent before it responds.
    this.attempt("systemctl start --no-block --job-mode replace-irreversibly reboot.target").catch(() => {});
    await eventually("the machine has shut down", () => !this.#qemu);
    await this.boot();
  }

  /** Loses everything that the guest's kernel has not written to the disk. */
  async cutPower() {
    this.#qemu?.kill("SIGKILL");
    await this.#exited;
  }

  /** Adds the journal to the log of commands, if the guest can still provide it. */
  async saveJournal() {
    if (this.#pending.length > 0) return;
    await this.attempt("journalctl --lines 300").catch((error) => this.#log(error.message));
  }

  defer(cleanup) {
    this.#cleanups.push(cleanup);
  }

  /** Ends all processes and deletes the disk. It is synchronous, so that it also works while Node.js exits. */
  destroy() {
    for (const cleanup of this.#cleanups.splice(0)) cleanup();
    this.#qemu?.kill("SIGKILL");
    fs.rmSync(`${this.dir}/disk`, { force: true });
  }
}
