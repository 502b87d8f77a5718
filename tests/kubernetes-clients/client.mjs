// Creates, reads and lists each sample with the typed API of the JavaScript client. `run` describes the input and output.
import { readFileSync } from "node:fs";
import * as k8s from "@kubernetes/client-node";
import { ObjectSerializer } from "@kubernetes/client-node/dist/gen/models/ObjectSerializer.js";

const config = new k8s.KubeConfig();
config.loadFromDefault();

async function exercise({ api: name, kind, namespace, isStored, object, apiVersion }) {
  const suffix = (namespace ? "Namespaced" : "") + kind;
  if (!k8s[name]?.prototype[`create${suffix}`]) return "unknown";
  const api = config.makeApiClient(k8s[name]);
  // The models rename reserved words, and hold times as Dates.
  const model = apiVersion.split("/").at(-1).replace("v", "V") + kind;
  const type = [name.replace(/V\d.*/, "") + model, model].find((type) => type in k8s);
  const created = await api[`create${suffix}`]({ namespace, body: ObjectSerializer.deserialize(object, type, "") });
  if (!isStored) return "ok";
  const { metadata } = await api[`read${suffix}`]({ namespace, name: created.metadata.name });
  const { items } = await api[`list${suffix}`]({ namespace });
  return items.some((item) => item.metadata.uid === metadata.uid) ? metadata.uid : "not listed";
}

for (const sample of JSON.parse(readFileSync(0, "utf8"))) {
  console.log(await exercise(sample).catch((error) => String(error).replace(/\s+/g, " ")));
}
