/**
 * Jest converts the files that an entry point loads into CommonJS, where `import.meta` is a syntax error. So these
 * files must use `src/process/here.cjs` instead of `import.meta`.
 */
import { readFileSync } from 'node:fs'
import path from 'node:path'
import { expect, test } from 'vitest'
import { packageJson, root } from '../structure/tree.ts'
import { modulesIn } from './bundled-modules.ts'

const relativeImport = /\b(?:from |import\(?\s*)"(\.[^"]+)"/g

test('no file that an entry point imports, statically or dynamically, uses import.meta', () => {
  const read = (file: string): string => readFileSync(path.join(root, file), 'utf8')
  const loaded = new Set(
    Object.values(packageJson.exports).flatMap((target) =>
      typeof target === 'string' ? [] : [path.posix.normalize(target.node ?? target.default)],
    ),
  )
  for (const file of loaded)
    for (const [, imported = ''] of read(file).matchAll(relativeImport)) loaded.add(path.posix.join(path.posix.dirname(file), imported))
  const modules = [...loaded].flatMap((file) => modulesIn(path.join(root, file)))
  expect(modules).toEqual(expect.arrayContaining(['process/package-info.js', 'home/postgres/start.js']))
  expect([...loaded].filter((file) => /(?<!`)\bimport\.meta\b/.test(read(file)))).toEqual([])
})
