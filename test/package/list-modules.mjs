/**
 * When this file is preloaded with `--import`, it appends the URL of every module that the process loads to the file
 * `$MODULE_LISTS/PID`.
 */
import { openSync, writeSync } from 'node:fs'
import { Session } from 'node:inspector'
import { isMainThread } from 'node:worker_threads'

if (isMainThread) {
  const list = openSync(`${process.env.MODULE_LISTS}/${process.pid}`, 'a')
  const session = new Session()
  session.connect()
  session.on('Debugger.scriptParsed', ({ params }) => writeSync(list, `${params.url}\n`))
  session.post('Debugger.enable')
}
