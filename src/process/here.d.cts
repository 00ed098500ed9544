/** The absolute path of `src/process` or `dist/process`. Null if a bundler has copied Headrace into a user's program. */
export const here: string | null
