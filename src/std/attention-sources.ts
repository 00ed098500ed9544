/**
 * Lets the components that are open in a process offer the items that wait for an operator, and defines the refs that
 * identify these items. `operate/attention/component-attention.ts` collects the offers.
 */
import { createHash } from 'node:crypto'
import type { AttentionResult, AttentionSource } from './attention-contract.ts'
import type { Lifetime } from './async/lifetime.ts'
import { listen } from './diagnostics.ts'
import { clientName } from './os/client-name.ts'

const payloadCharactersMax = 4_000

/**
 * Offers the sources that `current` returns, until the lifetime ends. `current` must return the same object for a source
 * each time, because the reads of one object never overlap.
 */
export function offerAttention(lifetime: Lifetime, current: () => readonly AttentionSource[]): void {
  lifetime.onClose(
    listen('headrace:attention-look', ({ add }) => {
      for (const source of current()) add(source)
    }),
  )
}

const madeUpLocations = new WeakMap<object, string>()

/** A queue engine, saga log or database without a location is taken to differ from every other store. */
export function locationOf(store: { readonly location?: string | undefined }): string {
  if (store.location !== undefined) return store.location
  return madeUpLocations.getOrInsertComputed(store, () => clientName())
}

/** A digest bounds the length of a ref, and does not reveal a path or an address. */
export const digestOfNames = (...names: readonly string[]): string =>
  createHash('sha256').update(JSON.stringify(names)).digest('base64url').slice(0, 16)

/** Builds the ref of an item. `scope` names the place of the item, and the fields identify the item as it is now. */
export const refOf = (scope: string, ...fields: readonly (string | number)[]): string =>
  [scope, ...fields].map((field) => encodeURIComponent(field)).join('/')

/** Returns the fields of a ref, or null if the ref is malformed or belongs to another scope. */
export function fieldsOfRef(scope: string, ref: string): string[] | null {
  try {
    const [first, ...fields] = ref.split('/').map(decodeURIComponent)
    return first === scope ? fields : null
  } catch {
    return null
  }
}

export const resultOf = (ref: string, end: AttentionResult['end'], message: string | null = null): AttentionResult => ({
  ref,
  end,
  message,
})

/** The result is a copy, because a slice would keep the whole text in memory. */
export const payloadOf = (text: string): string =>
  text.length <= payloadCharactersMax ? text : Buffer.from(`${text.slice(0, payloadCharactersMax - 1)}…`).toString()
