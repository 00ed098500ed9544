/**
 * Explains an import that cannot be found. A path alias can look like a package, and advice to install it would make
 * the user install an unrelated third-party package.
 */
import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { aliasPatternOf } from './path-aliases.ts'
import { Tsconfigs } from './tsconfig.ts'

/** Returns the cause and the remedy, or null if the message is not about a missing package or alias. */
export function explainMissingModule(message: string, entryFile: string): string | null {
  const [, name] = /^Cannot find (?:module|package) '((?![./]|\w:[\\/])[^']+)'/.exec(message) ?? []
  if (name === undefined) return null
  const importer = /(?:\nRequire stack:\n- | imported from )(.+)/.exec(message)?.[1] ?? entryFile
  const config = new Tsconfigs().of(importer)
  const missing = `'${name}', which ${importer} imports, cannot be found.`

  const pattern = aliasPatternOf(name, config)
  const targets = config?.targetsOf(name) ?? []
  if (pattern !== undefined && pattern !== '*' && !targets.some((target) => target.includes('node_modules')))
    return `${missing} The alias '${pattern}' of ${config?.file} leads to no source file at ${targets.join(' or ')}.`
  if (name.startsWith('#')) return `${missing} No entry under "imports" in package.json, or "paths" in tsconfig.json, leads to a file.`
  if (config?.problem) return `${missing} It may be a path alias, but ${config.problem}. Correct or install that file.`

  const defineAlias = `define it under "paths" in ${config?.file ?? 'a tsconfig.json above that file'}`
  const [, packageName, subpath] = /^((?:@[a-z\d][\w.-]*\/)?[a-z\d][\w.-]*)(\/|$)/i.exec(name) ?? []
  const isFolder = (folder: string): boolean => existsSync(join(folder, name.split('/')[0] ?? ''))
  if (packageName === undefined || (subpath === '/' && [process.cwd(), dirname(config?.file ?? entryFile)].some(isFolder)))
    return `${missing} If it is a path alias, ${defineAlias}.`
  return `${missing} If it is a path alias, ${defineAlias}. Otherwise, the package ${packageName} is missing: npm install ${packageName}`
}
