import { existsSync } from 'node:fs'
import path from 'node:path'
import { describe, expect, test } from 'vitest'
import { filesOf, packageJson, root, sources } from './tree.ts'

describe('a file', () => {
  test('of the source opens with what it is for', () => {
    const silent = sources().filter(({ text }) => !text.replace(/^#!.*\n/, '').startsWith('/**'))
    expect(silent.map(({ name }) => name)).toEqual([])
  })

  test('is named after its subject, not utils, helpers, common or manager', () => {
    const vague = ['src', 'examples', 'bench', 'test', 'scripts']
      .flatMap(filesOf)
      .filter(({ name }) => /(?:^|[/.-])(?:utils?|helpers?|common|misc|managers?)(?=[/.-])/.test(name))
    expect(vague.map(({ name }) => name)).toEqual([])
  })
})

describe('an entry of the package', () => {
  const entries = Object.values(packageJson.exports).flatMap((target) => (typeof target === 'string' ? [] : [target.default]))

  test('has its source', () => {
    const missing = entries.filter((entry) => !existsSync(path.join(root, entry.replace('./dist/', 'src/').replace(/\.js$/, '.ts'))))
    expect(missing).toEqual([])
  })

  test('is what an index.ts is for: every index.ts is one', () => {
    const indexes = sources()
      .filter(({ name }) => path.basename(name) === 'index.ts')
      .map(({ name }) => `./${name.replace('src/', 'dist/').replace(/\.ts$/, '.js')}`)
    expect(indexes.filter((each) => !entries.includes(each))).toEqual([])
  })
})
