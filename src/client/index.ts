/** `headrace/client`: a typed client of an app, for browsers and servers. It loads nothing but itself. */
export { createClient, type ClientOptions } from './client.ts'
export { ClientError } from './error.ts'
export type { Fetch, FetchInit, FetchReply } from './single-request.ts'
export type { CallOptions, Client, CommandOptions, GivenHeaders, HeaderFields, HeadersOption, Received, WithAnyHeaders } from './types.ts'
export type { Outcome } from '../app/contract.ts'
