/** Tests that the package contains only what users need. Raise a limit only after you have looked at what has grown. */
import { execFileSync } from 'node:child_process'
import { expect, test } from 'vitest'
import { root } from '../structure/tree.ts'

const filesMax = 750
const unpackedBytesMax = 8_500_000

interface Packed {
  readonly unpackedSize: number
  readonly files: readonly { readonly path: string }[]
}

test('the package stays small, and contains the bundles instead of the single compiled files', () => {
  const output = execFileSync('npm', ['pack', '--dry-run', '--json', '--ignore-scripts'], { cwd: root, encoding: 'utf8', stdio: 'pipe' })
  const [{ files, unpackedSize }] = Object.values(JSON.parse(output) as object) as [Packed]
  expect(files.length).toBeLessThanOrEqual(filesMax)
  expect(unpackedSize).toBeLessThanOrEqual(unpackedBytesMax)
  expect(files.map(({ path }) => path).filter((path) => /^dist\/(?!bundle\/|types\/)/.test(path))).toEqual(['dist/cli/main.js'])
})
