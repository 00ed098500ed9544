/** Deliberate bugs that the checker of `streams.ts` must find. */
import type { Edit } from '../support/planted-build.ts'

export const watchFaults = {
  // A result counts as current although its key was invalidated during the load.
  'lost wake-up': [['watch/watched-key.js', 'body, version, changedAt, bytes', 'body, version: this.#version, changedAt, bytes']],
} satisfies Record<string, readonly Edit[]>
