/** The errors. Each says what failed, what became of the data, and what to do. */

import type { Entry, Key } from "./values.js";

/**
 * What became of a write. `"none"`: nothing was written, and nothing will be. `"unknown"`: the write may have taken
 * effect, or may still do so.
 */
export type Outcome = "none" | "unknown";

/** A problem document, as in RFC 9457. */
export interface Problem {
  type?: string;
  title?: string;
  detail?: string;
  [member: string]: unknown;
}

/** What is known about a failed request. */
export interface Failure {
  problem: Problem;
  /** The HTTP status, if a node answered. */
  status?: number;
  requestId?: string;
  /** How many milliseconds the node asks to wait. */
  retryAfter?: number;
  /** What `fetch` has thrown. */
  cause?: unknown;
}

/** A request failed. All errors of the cluster are of this class. */
export class AnnulusError extends Error {
  /** The HTTP status, if a node answered. */
  readonly status: number | undefined;
  /** The ID of the failed request in the node's logs, if a node answered. */
  readonly requestId: string | undefined;
  /** The whole problem document, with members such as `required` and `answered`. */
  readonly problem: Problem;

  constructor(
    message: string,
    { problem, status, requestId, cause }: Failure = { problem: {} },
    /** What became of a write. `undefined` for a read. */
    readonly outcome?: Outcome,
  ) {
    super(message, cause ? { cause } : undefined);
    this.status = status;
    this.requestId = requestId;
    this.problem = problem;
  }

  override get name(): string {
    return this.constructor.name;
  }

  /** The stable type of the problem, such as `urn:annulus:problem:quorum-unreachable`, if a node answered. */
  get type(): string | undefined {
    return this.problem.type;
  }

  /** What kind of problem it is, for people. */
  get title(): string | undefined {
    return this.problem.title;
  }

  /** What happened in this case, for people. */
  get detail(): string | undefined {
    return this.problem.detail;
  }

  /** The line of an atomic batch that is invalid, or whose condition has failed. The first one is 1. */
  get line(): number | undefined {
    return this.problem.line as number | undefined;
  }
}

/** A write was not acknowledged, but it may have taken effect. Read the key, then decide. */
export class OutcomeUnknownError extends AnnulusError {}

/** The key has changed since it was read, or it is not absent. Nothing was written. */
export class ConditionFailedError extends AnnulusError {}

/** The client has no token or certificate that the node accepts. Nothing was written. */
export class UnauthenticatedError extends AnnulusError {}

/** The account does not have the right to do this. Nothing was written. */
export class ForbiddenError extends AnnulusError {}

/** The bucket is a standby of another cluster. Nothing was written. Write there, or promote the link. */
export class StandbyError extends AnnulusError {}

/** The nodes no longer know which changes followed a token. The message says how to go on. */
export class TokenTooOldError extends AnnulusError {}

/** A lock was not acquired before the timeout. */
export class LockTimeoutError extends AnnulusError {}

/** A lock was lost before its release. Others may have held it since. */
export class LockLostError extends AnnulusError {}

/** The key has several values that were written concurrently, and the bucket has no merge function. */
export class SiblingsError extends AnnulusError {
  constructor(
    /** All values, and the context to replace them with one. */
    readonly entry: Entry<unknown>,
  ) {
    super(
      `${entry.name} has ${entry.versions.length} values that were written concurrently, and its bucket has no merge ` +
        "function. Nothing is lost. Pass { merge } to client.bucket(). Or choose from error.entry.versions, and put " +
        "the result with error.entry.context",
    );
  }
}

/** Some keys of a `getMany`, `readMany`, `putMany` or `deleteMany` failed. The other keys succeeded. */
export class BatchError extends AnnulusError {
  constructor(
    operation: string,
    keys: number,
    /** Why each of these keys failed. */
    readonly errors: ReadonlyMap<Key, AnnulusError>,
  ) {
    const [first] = errors.values();
    const count = `${errors.size} of ${keys} keys`;
    super(`${operation} failed for ${count}. error.errors has the reason for each. The first one: ${first?.message}`);
  }
}

/** Creates the error for a failed request. `where` says which node answered what. */
export function failed(operation: string, failure: Failure, outcome: Outcome | undefined, where = ""): AnnulusError {
  const { problem, status } = failure;
  const types: Record<number, typeof AnnulusError> = {
    401: UnauthenticatedError,
    403: ForbiddenError,
    410: TokenTooOldError,
    412: ConditionFailedError,
  };
  // Other problems have the status 409, too.
  const known = problem.type === "urn:annulus:problem:standby" ? StandbyError : types[status ?? 0];
  const type = outcome === "unknown" ? OutcomeUnknownError : (known ?? AnnulusError);
  const reason = [problem.title, problem.detail].filter(Boolean).join(": ");
  const consequences = {
    none: " Nothing was written.",
    unknown: " The write may or may not have taken effect: read the key, then decide.",
  };
  const consequence = outcome ? consequences[outcome] : "";
  return new type(`${operation} failed: ${reason}${where && ` (${where})`}.${consequence}`, failure, outcome);
}

/** What became of a write. `"none"` only if it is certain that it was not done, and never will be. */
export function outcomeOf({ problem, status = 0 }: Failure): Outcome {
  if (problem.outcome) return problem.outcome === "none" ? "none" : "unknown";
  // Nodes send these before they write anything. Only 408 may come later, from a proxy.
  return status === 501 || (status >= 400 && status < 500 && status !== 408) ? "none" : "unknown";
}
