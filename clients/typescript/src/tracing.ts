/** Follows requests: reads their steps from the header `Server-Timing`, and passes on the caller's trace. */

/** One step of a request. */
export interface Step {
  /** What was done, such as `"forward"`, or the name of the node that was asked. */
  name: string;
  /** Where it was done, or with what result. May be empty. */
  detail: string;
  /** When it began, in milliseconds after the request arrived. */
  startMs: number;
  /** How long it took, in milliseconds. */
  ms: number;
  /** A step is a part of the last one before it that has a smaller depth. */
  depth: number;
}

/** What the cluster did for one request. */
export interface Timing {
  /** What the request did, such as `"get carts/alice"`. */
  operation: string;
  /** The node that answered. */
  url: string;
  status: number;
  /** The request's ID in the node's logs. */
  requestId: string | undefined;
  /** The first step is `"total"`. Each step is followed by its parts. Empty if the node did not admit the request. */
  steps: Step[];
}

/** Puts `traceparent` into an object of headers, as `propagation.inject` of OpenTelemetry does. */
export type Trace = (headers: Record<string, string>) => void;

export function requestIdOf(headers: Headers): string | undefined {
  return headers.get("x-request-id") ?? undefined;
}

export function stepsOf(headers: Headers): Step[] {
  // Nodes put neither commas nor semicolons into descriptions.
  const steps = (headers.get("server-timing") ?? "").split(",").map(stepOf);
  // A proxy may have put its own first.
  const first = steps.findIndex((step) => step.name === "total");
  return first < 0 ? [] : steps.slice(first);
}

function stepOf(metric: string): Step {
  const [name = "", ...parts] = metric.split(";").map((part) => part.trim());
  const text = (key: string) => parts.find((part) => part.startsWith(`${key}=`))?.slice(key.length + 1) ?? "";
  const number = (key: string) => Number(text(key)) || 0;
  const detail = text("desc").replace(/^"|"$/g, "");
  return { name, detail, startMs: number("start"), ms: number("dur"), depth: number("depth") };
}

/** The headers of W3C Trace Context. Throws if they cannot be sent. */
export function traceHeaders(trace: Trace): [string, string][] {
  const carrier: Record<string, string> = {};
  trace(carrier);
  return ["traceparent", "tracestate"].flatMap((name): [string, string][] => {
    const text = carrier[name];
    if (text && !/^[ -~]+$/.test(text)) throw new TypeError("the trace cannot be sent as an HTTP header");
    return text ? [[name, text]] : [];
  });
}
