// The command line that all models share: tests/models/NAME/run [OPTION]... PROGRAM
import fs from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { parseRanges } from "./ranges.mjs";

/**
 * Returns a model's options, with its `seeds` as numbers, its `program` and its directory for `logs`. Prints the usage
 * and exits if they are invalid.
 * @param {object} model
 * @param {string} model.name
 * @param {string} model.seeds The default seeds.
 * @param {string} [model.help] The lines that describe its own options.
 * @param {object} [model.options] Those options, as `parseArgs` takes them.
 * @param {(values: object) => object} [model.convert] Returns the values that need parsing. Throws for invalid ones.
 */
export function parseModelOptions({ name, seeds, help = "", options = {}, convert = () => ({}) }) {
  const usage = `Usage: tests/run ${name} [OPTION]...
       tests/models/${name}/run [OPTION]... PROGRAM

  --seeds LIST     seeds and ranges, such as 7 or 1-20,45 (${seeds})
  --logs DIR       where the logs of failed seeds stay (target/logs/${name})${help}`;
  try {
    const { values, positionals } = parseArgs({
      allowPositionals: true,
      options: {
        seeds: { type: "string", default: seeds },
        logs: { type: "string", default: fileURLToPath(new URL(`../../../target/logs/${name}`, import.meta.url)) },
        help: { type: "boolean" },
        ...options,
      },
    });
    if (values.help) {
      console.log(usage);
      process.exit(0);
    }
    if (positionals.length !== 1) throw new Error("expected the path of one tidings program");
    const common = { ...values, seeds: parseRanges(values.seeds), logs: path.resolve(values.logs), program: fs.realpathSync(positionals[0]) };
    return { ...common, ...convert(common) };
  } catch (error) {
    console.error(`${error.message}\n\n${usage}`);
    process.exit(64);
  }
}

/** Writes a file in the model's directory for logs, and returns its path. */
export function saveLog({ logs }, name, text) {
  fs.mkdirSync(logs, { recursive: true });
  fs.writeFileSync(path.join(logs, name), text);
  return path.join(logs, name);
}
