// Runs npm's oidc-provider with its development login, which takes any password.
// Arguments: the package's folder, and a folder with certificates, client.json and people.json.

import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { argv } from "node:process";
import { URL } from "node:url";

const [, , library, folder] = argv;
const read = (name) => readFileSync(`${folder}/${name}`);
const { default: Provider } = await import(`${library}/lib/index.js`);
const { issuer, ...client } = JSON.parse(read("client.json"));

const provider = new Provider(issuer, {
  clients: [client],
  claims: { profile: ["preferred_username", "groups"] },
  pkce: { required: () => true },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, ...JSON.parse(read("people.json"))[sub] }),
  }),
});
// The development pages load a font from the internet.
provider.use(async (context, next) => {
  await next();
  if (typeof context.body === "string") context.body = context.body.replace(/@import .*/g, "");
});
const { hostname, port } = new URL(issuer);
const tls = { key: read("key.pem"), cert: read("cert.pem") };
createServer(tls, provider.callback()).listen(port, hostname);
