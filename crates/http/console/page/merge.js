// Shows siblings side by side, and replaces them with one value.

import { request, save } from "./api.js";
import { toBinary, toText, utf8 } from "./bytes.js";
import { size } from "./format.js";
import { html, useState } from "./lib.js";
import { PREVIEW_BYTES } from "./read.js";
import { button, Confirm, note, onSubmit } from "./ui.js";
import { ValueView } from "./value.js";

/** The text of a value, or null if a text field would alter it. It alters carriage returns, too. @param {Value} value */
function editable({ bytes }) {
  const text = bytes.length > PREVIEW_BYTES ? null : toText(bytes);
  return text === null || /[^\P{Cc}\t\n]/u.test(text) ? null : text;
}

/** @param {{path: string, reading: Reading, onWrite: (headers: Headers) => void}} props */
export function Siblings({ path, reading: { values, headers }, onWrite }) {
  const [editing, setEditing] = useState(-1);
  const [dialog, setDialog] = useState(null);

  /** @param {Value} value */
  async function write({ bytes, content_type, expires, meta }) {
    // The context covers exactly the siblings on the screen. A write that came later stays.
    const fields = new Headers({ "annulus-context": headers.get("annulus-context") ?? "" });
    if (content_type) fields.set("content-type", toBinary(utf8(content_type)));
    for (const [name, text] of Object.entries(meta)) fields.set(`annulus-meta-${name}`, toBinary(utf8(text)));
    const expiry = expires ? `expires=${encodeURIComponent(expires)}` : "ttl=never";
    onWrite(
      (await request(`kv/${path}?explain=true&${expiry}`, { method: "PUT", headers: fields, body: bytes })).headers,
    );
  }

  /** @param {Value} value @param {Bytes} bytes */
  function confirm(value, bytes) {
    const merged = { ...value, bytes, size: bytes.length, modified: null };
    setDialog(html`<${Confirm} title="Replace ${values.length} siblings" verb="Write back" action=${() => write(merged)} close=${() => setDialog(null)}>
      ${note(`The key gets this value of ${size(bytes.length)}. You cannot undo this.`)}<${ValueView} value=${merged} /><//>`);
  }

  const base = values[editing];
  return html`${note("These values were written concurrently. Keep one, or edit one to merge them.")}
    <div class="grid">${values.map(
      (value, i) => html`<article class="box">
        <h2>Sibling ${i + 1}</h2><${ValueView} value=${value} />
        <div class="row">${button("Keep this one…", () => confirm(value, value.bytes))}
          ${editable(value) !== null && button("Edit", () => setEditing(i))}
          ${button("Download", () => save(value.bytes, `sibling-${i + 1}`))}</div>
      </article>`,
    )}</div>
    ${
      base &&
      html`<form key=${editing} class="editor" onSubmit=${onSubmit(({ text = "" }) => confirm(base, utf8(text)))}>
        <label>Merged value, from sibling ${editing + 1}<textarea name="text" rows="8" defaultValue=${editable(base)} /></label>
        <button class="primary">Merge…</button>
      </form>`
    }${dialog}`;
}
