import { describe, expect, test } from 'vitest'
import { sources } from './tree.ts'

/** What is no data of Headrace, or is no part of the package. */
const exempt = [
  /^src\/std\/os\/private-files\.ts$/,
  // Source code of the user.
  /^src\/cli\/new\/project\.ts$/,
  // Servers of tests and of the demo, which run as other users in a folder that is private to them.
  /^src\/dev-servers\//,
  /conformance\.ts$|\/test-support\//,
]

/** All of node:fs that makes nothing. `openSync` is looked at below. */
const makesNothing =
  /^(?:type .*|constants|createReadStream|(?:access|close|exists|fdatasync|fstat|fsync|lstat|open|read|readdir|readFile|realpath|rename|rm|stat|statfs|unlink|write)(?:Sync)?)$/

const files = sources().filter(({ name }) => !exempt.some((path) => path.test(name)))
const having = (pattern: RegExp): string[] => files.filter(({ text }) => pattern.test(text)).map(({ name }) => name)

describe('files, folders and sockets', () => {
  test('are made by src/std/os/private-files.ts, and by nothing else of node:fs', () => {
    const found = files.flatMap(({ name, text }) =>
      [...text.matchAll(/(?:import \{([^}]*)\} from )?'(?:node:)?fs(?:\/promises)?'/g)]
        .flatMap(([whole, names = whole]) => names.split(',').map((each) => each.trim()))
        .filter((each) => each === 'open' || (each !== '' && !makesNothing.test(each)))
        .map((each) => `${name}: ${each}`),
    )
    expect(found).toEqual([])
    // That one opens a file once more that is open already, past the cache.
    expect(having(/\bopenSync\((?![^\n]*, 'r\+?'\))/)).toEqual(['src/home/sqlite/backup/direct-io-file.ts'])
    expect(having(/\bopenSync\((?![^\n]*, (?:'r\+?'\)|constants\.O_DIRECT\b))|\bO_CREAT\b/)).toEqual([])
    expect(having(/\bumask\(/)).toEqual([])
  })

  test('are opened by SQLite to write in one place, which makes them first', () => {
    expect(having(/new DatabaseSync\((?!':memory:'|[^\n]*\{ readOnly: true \})/)).toEqual(['src/connections/sqlite/file.ts'])
    expect(having(/\bawait backup\(/)).toEqual([])
  })

  test('are made by jiti and by listening only where their modes are seen to', () => {
    expect(having(/\bcreateJiti\((?![^\n]*\bfsCache\b)/)).toEqual([])
    // A port is given as a number, or by the name `port`.
    expect(having(/(?:[sS]erver(?:\(\))?|reject\))\.listen\((?!\d|[^\n]*\bport\b)/)).toEqual([
      'src/link/server.ts',
      'src/lock/sqlite/notifications.ts',
    ])
  })
})
