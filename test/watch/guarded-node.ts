/** The app of `guarded.ts` for `headrace start`. */
import { guardedApp } from './guarded.ts'

export default guardedApp(JSON.parse(process.env['SCORES_OPTIONS'] ?? '{}')).app
