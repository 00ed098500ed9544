/** `node loaded.mjs NAME` imports the module NAME and prints the URL of every file that the import loads, one URL per line. */
import { writeSync } from 'node:fs'
import { registerHooks } from 'node:module'

registerHooks({
  load(url, context, next) {
    if (!context.conditions.includes('require')) writeSync(1, `${url}\n`)
    return next(url, context)
  },
})
await import(process.argv[2] ?? '')
writeSync(1, 'loaded\n')
