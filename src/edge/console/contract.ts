/** The documents that the console's routes exchange with its page. */

/** The response of GET /console/api/app. */
export interface ConsoleApp {
  readonly name: string
  readonly version: string
  readonly commands: readonly string[]
  readonly queries: readonly string[]
  /** The request headers by which the app identifies its callers. */
  readonly identityHeaders: readonly string[]
  /** The URL at which the clients' server listens. Null if that server also serves the console. */
  readonly callersUrl: string | null
}

/** One entry of `queries` in the response of GET /admin/watchers. It covers all edges of one node. */
export interface QueryWatchers {
  readonly query: string
  readonly watchers: number
  /** The longest time from a commit to the write of its result, in the last 10 to 20 seconds. 0 if no result has changed. */
  readonly lagMaxMs: number
}

/** The body of POST /console/api/call, which sends a command or a query as a client would. */
export interface ConsoleCall {
  /** `commands/NAME`, or `queries/NAME` with its parameters. */
  readonly path: string
  readonly headers: Readonly<Record<string, string>>
  /** The input of a command, as JSON text. */
  readonly body?: string
}

export interface ConsoleCallResult {
  readonly status: number
  readonly body: string
  readonly ms: number
}
