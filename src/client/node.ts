/** `headrace/client` under the export condition `node`. It has the same API, but its default `fetch` calls undici directly. */
import { type ClientOptions, createClientWith } from './client.ts'
import { undiciFetch } from './undici-fetch.ts'
import type { App } from '../process/app-contract.ts'
import type { Client } from './types.ts'

export * from './index.ts'

export function createClient<Of extends App = App>(options: ClientOptions): Client<Of> {
  return createClientWith(undiciFetch(), options)
}
