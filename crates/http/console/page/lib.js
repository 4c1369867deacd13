// The libraries, with their types.

import * as hooks from "./vendor/hooks.js";
import htm from "./vendor/htm.js";
import * as preact from "./vendor/preact.js";

/** @type {typeof import("preact")} */
export const { h, render } = /** @type {any} */ (preact);
/** @type {typeof import("preact/hooks")} */
export const { useEffect, useLayoutEffect, useMemo, useRef, useState } = /** @type {any} */ (hooks);
/** @type {(strings: TemplateStringsArray, ...values: unknown[]) => any} */
export const html = htm.bind(h);
