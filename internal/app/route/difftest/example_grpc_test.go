package difftest

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"google.golang.org/grpc"
	pb "google.golang.org/grpc/interop/grpc_testing"

	"github.com/miwnode/miwnode"
)

type roomService struct {
	pb.UnimplementedTestServiceServer
	lease *miwnode.Lease
}

func Example_grpc() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	app, err := miwnode.New()
	if err != nil {
		log.Fatal(err)
	}
	rooms := app.Group("rooms", miwnode.Shards(8), func(ctx context.Context, _ string, l *miwnode.Lease) error {
		rpcs := grpc.NewServer(grpc.WaitForHandlers(true))
		defer rpcs.Stop() // waits for the methods, which can outlast ServeHTTP
		pb.RegisterTestServiceServer(rpcs, &roomService{lease: l})
		return miwnode.Serve(ctx, l, rpcs)
	})
	mux := http.NewServeMux()
	mux.Handle("/grpc.testing.TestService/", rooms.ByHash().Route(func(r *http.Request) string {
		return r.Header.Get("Room") // the caller's metadata
	}))

	server := &http.Server{Addr: ":8080", Handler: mux, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	if err := errors.Join(app.Run(ctx), server.Shutdown(context.Background())); err != nil {
		log.Fatal(err)
	}
}
