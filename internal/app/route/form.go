package route

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"strings"
)

// This file rebuilds the body of a request whose form a middleware has parsed.

func hasParsedForm(req *http.Request) bool {
	mediaType, _, _ := mime.ParseMediaType(req.Header.Get("Content-Type"))
	if f := req.MultipartForm; f != nil {
		return len(f.Value)+len(f.File) > 0 // MultipartReader leaves an empty one
	}
	return req.PostForm != nil && mediaType == "application/x-www-form-urlencoded"
}

// formChecksum covers the values of a form, and the names and sizes of its files.
func formChecksum(req *http.Request) uint32 {
	files := url.Values{}
	if req.MultipartForm != nil {
		for name, headers := range req.MultipartForm.File {
			for _, h := range headers {
				files[name] = append(files[name], fmt.Sprint(h.Filename, h.Size))
			}
		}
	}
	return crc32.ChecksumIEEE([]byte(req.PostForm.Encode() + files.Encode()))
}

// encodeForm returns a body and its length. It opens files as they are read, and closes them when ctx is done.
func encodeForm(ctx context.Context, req *http.Request) (body io.Reader, length int64) {
	if req.MultipartForm == nil {
		text := req.PostForm.Encode()
		return strings.NewReader(text), int64(len(text))
	}
	var parts []io.Reader
	var buf bytes.Buffer
	w := multipart.NewWriter(&buf) // writes to it cannot fail
	_, params, _ := mime.ParseMediaType(req.Header.Get("Content-Type"))
	_ = w.SetBoundary(params["boundary"]) // with an invalid one, the receiver refuses the form
	for name, values := range req.MultipartForm.Value {
		for _, value := range values {
			_ = w.WriteField(name, value)
		}
	}
	for _, headers := range req.MultipartForm.File {
		for _, h := range headers {
			_, _ = w.CreatePart(h.Header)
			parts, length = append(parts, strings.NewReader(buf.String()), openOnRead(ctx, h)), length+int64(buf.Len())+h.Size
			buf.Reset()
		}
	}
	_ = w.Close()
	return io.MultiReader(append(parts, &buf)...), length + int64(buf.Len())
}

func openOnRead(ctx context.Context, h *multipart.FileHeader) io.Reader {
	var file multipart.File
	return readFunc(func(p []byte) (int, error) {
		if file == nil {
			opened, err := h.Open()
			if err != nil {
				return 0, err
			}
			file = opened
			context.AfterFunc(ctx, func() { _ = opened.Close() })
		}
		return file.Read(p)
	})
}

// parseForm parses the form, unless a middleware has. One that overrides the method does not do so again.
func parseForm(req *http.Request) {
	if len(req.PostForm) == 0 && req.MultipartForm == nil {
		method := req.Method
		req.Method, req.Form, req.PostForm = http.MethodPost, nil, nil
		req.PostFormValue("") // the checksum reveals a failure
		req.Method = method
	}
}

// removeFormFiles removes the temporary files of a copy of a request, unless its form is still the
// inherited one. http.Server does so only for the original.
func removeFormFiles(req *http.Request, inherited *multipart.Form) {
	if f := req.MultipartForm; f != nil && f != inherited {
		_ = f.RemoveAll()
	}
}
