/** Exceeds quoratectl's own limit of 15 s for a call. */
const POLL_TIMEOUT_MS = 20_000;
const NO_RESPONSE = "The page gets no response from quoratectl ui";
/** What was refused, in the server's words. */
export class Refused extends Error {
    status;
    constructor(status, words) {
        super(words);
        this.status = status;
    }
}
/** Returns whether a write failed because another client had changed its keys. */
export function isConflict(error) {
    return error instanceof Refused && error.status === 409;
}
/** Returns whether a failed write was certainly not applied, as opposed to a timeout or a lost response. */
export function isRejected(error) {
    if (!(error instanceof Refused))
        return false;
    // quoratectl passes on all errors of the cluster with one status.
    return (error.status >= 400 && error.status < 500) || error.message.includes("permission denied");
}
/** Returns whether quoratectl reported the error, as opposed to a failure to reach quoratectl. */
export function isFromQuoratectl(error) {
    return error instanceof Refused && error.status !== 0;
}
async function post(name, body, signal) {
    let response;
    try {
        response = await fetch(`api/${name}`, { method: "POST", body: JSON.stringify(body), signal: signal ?? null });
    }
    catch (error) {
        if (signal?.aborted)
            throw error;
        throw new Refused(0, "Cannot reach quoratectl ui. Check that it is still running.");
    }
    if (response.ok)
        return response;
    const { error } = (await response.json());
    throw new Refused(response.status, error);
}
export async function ask(name, body, signal) {
    return (await post(name, body, signal)).json();
}
/** Like `ask`, but fails if quoratectl or the connection to it stalls, so that no outdated state stays on the page. */
export async function poll(name, body) {
    const signal = AbortSignal.timeout(POLL_TIMEOUT_MS);
    try {
        return (await (await post(name, body, signal)).json());
    }
    catch (error) {
        throw signal.aborted ? new Refused(0, NO_RESPONSE) : error;
    }
}
/** Passes each line of a stream to `take`, until it ends or `signal` aborts. Fails if the stream stays silent. */
export async function follow(name, body, signal, take, silenceMs = POLL_TIMEOUT_MS) {
    const silence = new AbortController();
    let timer = setTimeout(() => silence.abort(), silenceMs);
    try {
        const response = await post(name, body, AbortSignal.any([signal, silence.signal]));
        const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
        let rest = "";
        for (;;) {
            const { value, done } = await reader.read().catch(() => {
                throw new Refused(0, "The connection to quoratectl ui was lost.");
            });
            if (done || signal.aborted)
                return;
            clearTimeout(timer);
            timer = setTimeout(() => silence.abort(), silenceMs);
            const lines = value.split("\n");
            lines[0] = rest + lines[0];
            rest = lines.pop();
            for (const line of lines) {
                const object = JSON.parse(line);
                if ("error" in object)
                    throw new Refused(502, object.error);
                take(object);
            }
        }
    }
    catch (error) {
        throw silence.signal.aborted ? new Refused(0, NO_RESPONSE) : error;
    }
    finally {
        clearTimeout(timer);
    }
}
