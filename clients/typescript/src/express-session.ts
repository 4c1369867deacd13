/** A store for express-session. A session that was destroyed does not return. */

import { Checked, type Connection, clientOf, hasStrongValues, type Need, Values } from "./adapters.js";
import { fromJson, toJson } from "./json.js";
import { checkNames, type Duration, milliseconds } from "./options.js";

export { type Connection, SetupError } from "./adapters.js";

export interface SessionStoreOptions {
  /** A strong bucket. The store declares it if it is not declared. The default is `"express-session"`. */
  bucket?: string;
  /** Separates the sessions of several applications in one bucket. */
  prefix?: string;
  /** How long an unused session lasts if its cookie has no `maxAge`. The default is one day. */
  ttl?: Duration;
}

/** What the store reads of a session. */
export interface StoredSession {
  cookie: { expires?: Date | string | null | undefined; originalMaxAge?: number | null | undefined };
}

type Callback<T = void> = (error: unknown, result?: T) => void;

/** The optional methods of a store, which this one has. */
export interface SessionMethods {
  touch(id: string, session: StoredSession, callback?: Callback): void;
  /** Lists all sessions, each with its `id`. */
  all(callback: Callback<(StoredSession & { id: string })[]>): void;
  length(callback: Callback<number>): void;
  clear(callback?: Callback): void;
}

/** The base class in express-session. */
interface BaseStore {
  createSession(request: never, session: never): object;
}

const NEED: Need = {
  text: "sessions need a strong bucket of values, so that none returns after a logout",
  flags: "--consistency strong",
  isMetBy: hasStrongValues,
};

/**
 * Creates a store: `session({ store: sessionStore(session, "http://127.0.0.1:8101"), … })`.
 *
 * The first argument is the module express-session. A store must extend a class of the copy that the program uses.
 */
export function sessionStore<S extends BaseStore>(
  session: { Store: abstract new () => S },
  connection: Connection,
  options: SessionStoreOptions = {},
): S & SessionMethods {
  if (typeof session?.Store !== "function") {
    throw new TypeError("the first argument must be the module express-session: sessionStore(session, url)");
  }
  checkNames(options, ["bucket", "prefix", "ttl"]);
  const { bucket = "express-session", prefix = "", ttl = "1d" } = options;
  const usualTtl = milliseconds(ttl);
  if (usualTtl === 0) throw new TypeError('the option "ttl" must not be 0: no session would be stored');
  const values = new Values(new Checked(clientOf(connection).bucket(bucket), NEED), prefix);

  /** The objects of sessions that have been in the bucket, with the expiry that was read. Saving one must not create it again. */
  const stored = new WeakMap<object, { id: string; expires: number }>();

  function ttlOf(data: StoredSession): number {
    const expires = expiryOf(data);
    // A touch prolongs the key, but not the cookie in its value. So an expiry that was read may be long past.
    const age = stored.get(data)?.expires === expires ? data.cookie.originalMaxAge : undefined;
    const left = Math.max(expires - Date.now(), age ?? 0);
    return Number.isNaN(left) ? usualTtl : left;
  }

  function parse(id: string, text: unknown): StoredSession {
    const data = fromJson(text as string) as StoredSession;
    stored.set(data, { id, expires: expiryOf(data) });
    return data;
  }

  async function save(id: string, data: StoredSession): Promise<void> {
    const item = { key: id, value: toJson(data), ttl: ttlOf(data) };
    if (stored.get(data)?.id === id) return values.replace(item);
    await values.set(item);
    stored.set(data, { id, expires: Number.NaN });
  }

  async function list(): Promise<(StoredSession & { id: string })[]> {
    const sessions = [];
    for await (const [id, text] of values.entries()) sessions.push(Object.assign(parse(id, text), { id }));
    return sessions;
  }

  class AnnulusStore extends (session.Store as unknown as new () => BaseStore) implements SessionMethods {
    /** express-session copies what `get` has returned into the object that it saves later. */
    override createSession(request: never, data: never): object {
      const created = super.createSession(request, data);
      const origin = stored.get(data);
      if (origin) stored.set(created, origin);
      return created;
    }

    get(id: string, callback: Callback<StoredSession | null>): void {
      const reading = values.get(id).then((text) => (text === undefined ? null : parse(id, text)));
      report(reading, callback);
    }

    set(id: string, data: StoredSession, callback?: Callback): void {
      report(save(id, data), callback);
    }

    touch(id: string, data: StoredSession, callback?: Callback): void {
      report(values.touch(id, ttlOf(data)), callback);
    }

    destroy(id: string, callback?: Callback): void {
      const deleting = values.delete(id).then(() => {});
      report(deleting, callback);
    }

    all(callback: Callback<(StoredSession & { id: string })[]>): void {
      report(list(), callback);
    }

    length(callback: Callback<number>): void {
      report(values.count(), callback);
    }

    clear(callback?: Callback): void {
      report(values.clear(), callback);
    }
  }
  return new AnnulusStore() as unknown as S & SessionMethods;
}

/** In milliseconds since 1970. `NaN` if the cookie has no expiry. */
function expiryOf({ cookie }: StoredSession): number {
  return cookie?.expires ? new Date(cookie.expires).getTime() : Number.NaN;
}

/** Calls the callback once. Without a callback, a failure is logged: a logout that has failed must not go unnoticed. */
function report<T>(work: Promise<T>, callback: Callback<T> | undefined): void {
  work.then(
    (result) => callback?.(null, result),
    (error) => (callback ? callback(error) : console.error("annulus:", error)),
  );
}
