/** Starts the shop in this process, where a crash point is to kill it. */
import app from './app.ts'

await app.start()
await app.stop()
