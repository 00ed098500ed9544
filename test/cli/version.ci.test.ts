import { expect, test } from 'vitest'
import { headrace, onlyDocument } from './headrace.ts'

test('headrace version names the versions of Headrace, Node.js and SQLite', async () => {
  const versions = onlyDocument(await headrace(['version', '--json']))
  expect(versions).toMatchObject({ node: process.version.slice(1), sqlite: expect.stringMatching(/^3\./) })
  expect(`${versions['headrace']}\n`).toBe((await headrace(['--version'])).stdout)
})
