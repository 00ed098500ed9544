/** Requests to the node that serves the console. `edge/console/routes.ts` lists the routes. */
import { Stored } from './stored.ts'

export const session = new Stored('session')
/** The page that was open when the node ended the session. The next link of `headrace console` leads back to it. */
export const interruptedPlace = new Stored('place')

/** Longer than the node waits for any of its sources, and than a command of the API page waits for its outcome. */
const responseMsMax = 20_000

/** `code` is the code of the node's problem document, or 'unreachable' if no response has arrived. */
export class ApiError extends Error {
  readonly code: string

  constructor(code: string, message: string) {
    super(message)
    this.code = code
  }
}

export type Parameters = Readonly<Record<string, string | number | null | undefined>>

/** Returns a path with its parameters. Parameters without a value are left out. */
export function withParameters(path: string, parameters: Parameters): string {
  const given = Object.entries(parameters).flatMap(([name, value]) => (value == null || value === '' ? [] : [[name, String(value)]]))
  return given.length === 0 ? path : `${path}?${new URLSearchParams(given)}`
}

export const get = <T>(path: string, parameters: Parameters = {}): Promise<T> => requestInSession('GET', withParameters(path, parameters))
export const post = <T>(path: string, body?: unknown): Promise<T> => requestInSession('POST', path, body)

/** Exchanges a ticket, the admin token or the admin key for a session. */
export async function signIn(credential: string): Promise<void> {
  session.set((await request<{ session: string }>('POST', 'session', credential)).session)
}

async function requestInSession<T>(method: string, path: string, body?: unknown): Promise<T> {
  const used = session.value
  try {
    return await request<T>(method, path, used ?? '', body)
  } catch (error) {
    if (error instanceof ApiError && error.code === 'admin-refused' && session.value === used) {
      interruptedPlace.set(location.hash)
      session.set(null)
    }
    throw error
  }
}

async function request<T>(method: string, path: string, credential: string, body?: unknown): Promise<T> {
  const [response, text] = await fetch(`api/${path}`, {
    method,
    headers: { 'headrace-console': credential, ...(body !== undefined && { 'content-type': 'application/json' }) },
    ...(body !== undefined && { body: JSON.stringify(body) }),
    signal: AbortSignal.timeout(responseMsMax),
  })
    .then(async (received) => [received, await received.text()] as const)
    .catch(() => Promise.reject(new ApiError('unreachable', 'The node does not respond.')))
  const document = parseOrUndefined(text) as { code?: string; detail?: string } | undefined
  if (response.ok && document !== undefined) return document as T
  throw new ApiError(
    document?.code ?? 'unreadable',
    document?.detail ?? `The server sent an unexpected response, with status ${response.status}.`,
  )
}

export function parseOrUndefined(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

export const asApiError = (error: unknown): ApiError =>
  error instanceof ApiError ? error : new ApiError('internal', 'The console has failed.')
