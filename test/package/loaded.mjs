/** `node loaded.mjs NAME` imports the module NAME and prints the URL of every file that the import loads, one URL per line. */
import { writeSync } from 'node:fs'
import { register } from 'node:module'

/** The source text of the module loader hooks. Node.js runs these hooks in a separate thread. */
const hooks = `
  import { writeSync } from 'node:fs'
  export async function load(url, context, next) {
    writeSync(1, url + '\\n')
    return next(url, context)
  }`

register(`data:text/javascript,${encodeURIComponent(hooks)}`)
await import(process.argv[2] ?? '')
writeSync(1, 'loaded\n')
