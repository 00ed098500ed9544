/** Exports the test app from diary.ts, so that `headrace migrate` can create its tables. */
import { diary } from './diary.ts'

export default diary(process.env).app
