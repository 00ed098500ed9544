/** Starts the shop app in this process, so that a test can kill the process at a crash point during startup. */
import app from './app.ts'

await app.start()
await app.stop()
