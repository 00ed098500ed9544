import { describe, expect, test } from 'vitest'
import { sources } from './tree.ts'

/** The source files that are exempt from these checks, because they create no Headrace data or are not part of the package. */
const exempt = [
  /^src\/std\/os\/private-files\.ts$/,
  // This file creates the source code of a user's project.
  /^src\/tools\/cli\/new\/project\.ts$/,
  // The servers for tests and for the demo run as other users, in a folder that is private to those users.
  /^src\/tools\/dev-servers\//,
  /conformance\.ts$/,
]

/** Matches the exports of node:fs that create no files. `openSync` is checked separately below. */
const makesNothing =
  /^(?:type .*|constants|createReadStream|(?:access|close|exists|fdatasync|fstat|fsync|lstat|open|read|readdir|readFile|realpath|rename|rm|stat|statfs|unlink|write)(?:Sync)?)$/

const files = sources().filter(({ name }) => !exempt.some((path) => path.test(name)))
const having = (pattern: RegExp): string[] => files.filter(({ text }) => pattern.test(text)).map(({ name }) => name)

describe('files, folders and sockets', () => {
  test('are created with node:fs only in src/std/os/private-files.ts', () => {
    const found = files.flatMap(({ name, text }) =>
      [...text.matchAll(/(?:import \{([^}]*)\} from )?'(?:node:)?fs(?:\/promises)?'/g)]
        .flatMap(([whole, names = whole]) => names.split(',').map((each) => each.trim()))
        .filter((each) => each === 'open' || (each !== '' && !makesNothing.test(each)))
        .map((each) => `${name}: ${each}`),
    )
    expect(found).toEqual([])
    // The one exception only reopens an already open file, to bypass the page cache.
    expect(having(/\bopenSync\((?![^\n]*, 'r\+?'\))/)).toEqual(['src/home/sqlite/backup/direct-io-file.ts'])
    expect(having(/\bopenSync\((?![^\n]*, (?:'r\+?'\)|constants\.O_DIRECT\b))|\bO_CREAT\b/)).toEqual([])
    expect(having(/\bumask\(/)).toEqual([])
  })

  test('are opened for writing by SQLite only in one module, which creates them first', () => {
    expect(having(/new DatabaseSync\((?!':memory:'|[^\n]*\{ readOnly: true \})/)).toEqual(['src/connections/sqlite/file.ts'])
    expect(having(/\bawait backup\(/)).toEqual([])
  })

  test('are created by jiti or by listen() only in code that sets their permissions', () => {
    expect(having(/\bcreateJiti\((?![^\n]*\bfsCache\b)/)).toEqual([])
    // The pattern skips calls that listen on a TCP port, which they pass as a number or under the name `port`.
    expect(having(/(?:[sS]erver(?:\(\))?|reject\))\.listen\((?!\d|[^\n]*\bport\b)/)).toEqual([
      'src/components/lock/sqlite/notifications.ts',
      'src/link/server.ts',
    ])
  })
})
