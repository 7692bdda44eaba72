// A stand-in for your front end's build.
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import express from "express";

/** @param {string} relative @returns {string} */
const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));

/**
 * Bundles an example's page, and returns the routes that serve it.
 * @param {string} name
 * @param {string} gateway The nodes' public URL.
 * @returns {Promise<express.Router>}
 */
export async function servePage(name, gateway) {
  const { outputFiles } = await build({
    entryPoints: [pathOf(`../${name}/page/main.js`)],
    define: { "import.meta.env.GATEWAY": JSON.stringify(gateway) },
    // The optional peers of @tidings/client, which may be a link to the checkout.
    nodePaths: [pathOf("../node_modules")],
    bundle: true,
    format: "esm",
    write: false,
  });
  const router = express.Router();
  router.get("/main.js", (_, response) => response.type("js").send(outputFiles[0].text));
  return router.use(express.static(pathOf(`../${name}/page`)), express.static(pathOf("page")));
}
