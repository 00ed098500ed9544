/** `headrace/client`: a typed client for an app, which runs in browsers and on servers. It loads no server code. */
export { createClient, type ClientOptions } from './client.ts'
export { ClientError } from './error.ts'
export { watch } from './watch.ts'
export type { Fetch, FetchInit, FetchReply } from './single-request.ts'
export type { Received } from '../std/json/received-type.ts'
export type {
  CallOptions,
  Client,
  CommandOptions,
  GivenHeaders,
  HeaderFields,
  HeadersOption,
  Watch,
  WatchOptions,
  WatchSnapshot,
  WithAnyHeaders,
} from './types.ts'
export type { Outcome } from '../process/app-contract.ts'
