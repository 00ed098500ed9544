/**
 * Copies the type declarations that the entry points refer to into `dist/types`. They are not bundled, because a bundler
 * turns a class that is exported only as a type into a value.
 *
 * With `module: node16`, TypeScript forbids a CommonJS file to import an ES module, although Node.js allows the import.
 * So the copies are CommonJS (`.d.cts`), which both kinds of module can import. Only a few files also exist as ES modules.
 */
import fs from 'node:fs'
import path from 'node:path/posix'

/** Matches the specifier of a relative import. It also matches a whole comment, so that an example in a comment is skipped. */
const commentOrImport = /\/\*[\s\S]*?\*\/|(?<=\bfrom |\bimport[ (])['"](\.[^'"]*)\.[jt]s['"]/g
/** These packages have incompatible types for each format. A declaration must refer to the same types as the user's project. */
const dualPackage = /from '(?:drizzle-orm|kysely)\b/

const read = (name) => fs.readFileSync(`dist/${name}.d.ts`, 'utf8')

const { exports } = JSON.parse(fs.readFileSync('package.json', 'utf8'))
const entries = Object.values(exports).flatMap((target) => Object.values(target.types ?? {}))
const files = new Set(entries.map((file) => file.slice('./dist/types/'.length)))

fs.rmSync('dist/types', { recursive: true, force: true })
for (const file of files) {
  const name = file.replace(/\.d\.c?ts$/, '')
  const text = read(name).replace(commentOrImport, (match, specifier) => {
    if (specifier === undefined) return match
    const imported = path.join(path.dirname(name), specifier)
    const isModule = file.endsWith('.d.ts') && dualPackage.test(read(imported))
    files.add(`${imported}.d.${isModule ? 'ts' : 'cts'}`)
    return `'${specifier}.${isModule ? 'js' : 'cjs'}'`
  })
  fs.mkdirSync(path.dirname(`dist/types/${file}`), { recursive: true })
  fs.writeFileSync(`dist/types/${file}`, text)
}
