/**
 * Exports the path of this file's folder. The file is CommonJS, so that no entry point of the package needs
 * `import.meta`. Jest converts ES modules to CommonJS before it runs them, and `import.meta` is a syntax error in
 * CommonJS.
 *
 * In a user's bundle, `__filename` is the name of the bundle, or does not exist.
 */
exports.here = typeof __filename === 'string' && __filename.endsWith('here.cjs') ? __dirname : null
