/** Tells which compiled files the chunks of `dist/bundle` contain. */
import { readFileSync } from 'node:fs'

/** Returns the files in a chunk, relative to `dist`. The bundler names each file in a comment above its code. */
export function modulesIn(chunk: string | URL): string[] {
  return readFileSync(chunk, 'utf8').match(/(?<=^\/\/(?: |#region )dist\/)\S+$/gm) ?? []
}
