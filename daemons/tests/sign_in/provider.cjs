// provider.cjs SERVER.pem CALLBACK: `oidc-provider` on port 9450. Each name signs in with any password.
// After a request for /forge/FLAW, it replaces each ID token by one with that flaw.
const crypto = require("node:crypto");
const fs = require("node:fs");
const https = require("node:https");

const [pem, callback] = process.argv.slice(2);
const SECRET = "a secret of the client, which is long enough for HS256";
const GROUPS = { anna: ["admins", "staff"], ben: ["staff"], "<b>eve": ["staff"] };
const newKey = () => crypto.generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
const key = newKey();
const rsa = (signer) => (text) => crypto.sign("sha256", Buffer.from(text), signer);

const FLAWS = {
  // Shows that the forgery itself is sound.
  harmless: {},
  audience: { claims: { aud: "another client" } },
  issuer: { claims: { iss: "https://127.0.0.1:9451" } },
  nonce: { claims: { nonce: "another" } },
  expired: { claims: { exp: 1_700_000_000 } },
  key: { sign: rsa(newKey()) },
  unsigned: { header: { alg: "none" }, sign: () => Buffer.alloc(0) },
  hmac: { header: { alg: "HS256" }, sign: (text) => crypto.createHmac("sha256", SECRET).update(text).digest() },
};

function forge(token, { header, claims, sign = rsa(key) }) {
  const change = (part, changes) => Buffer.from(JSON.stringify({ ...JSON.parse(Buffer.from(part, "base64url")), ...changes })).toString("base64url");
  const parts = token.split(".");
  const text = `${change(parts[0], header)}.${change(parts[1], claims)}`;
  return `${text}.${sign(text).toString("base64url")}`;
}

import(require.resolve("oidc-provider")).then(({ Provider }) => {
  const provider = new Provider("https://127.0.0.1:9450", {
    clients: [{ client_id: "mooseng", client_secret: SECRET, redirect_uris: [callback] }],
    jwks: { keys: [key.export({ format: "jwk" })] },
    enabledJWA: { idTokenSigningAlgValues: ["RS256", "HS256"] },
    pkce: { required: () => true },
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    findAccount: (_, sub) => {
      const [name, domain = "example.com"] = sub.split("@");
      const isVerified = !name.startsWith("unverified-");
      const user = name.replace("unverified-", "");
      return { accountId: sub, claims: () => ({ sub, email: `${user}@${domain}`, email_verified: isVerified, groups: GROUPS[user] ?? [] }) };
    },
  });
  let flaw;
  provider.use(async (context, next) => {
    if (context.path.startsWith("/forge/")) {
      flaw = FLAWS[context.path.slice("/forge/".length)];
      context.body = "done";
      return;
    }
    await next();
    if (flaw && context.body?.id_token) context.body.id_token = forge(context.body.id_token, flaw);
  });
  https.createServer({ key: fs.readFileSync(pem), cert: fs.readFileSync(pem) }, provider.callback()).listen(9450, "127.0.0.1");
});
